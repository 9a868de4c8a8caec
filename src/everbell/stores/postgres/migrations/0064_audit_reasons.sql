-- Why a change was made, such as the commit that `apply` has deployed.
ALTER TABLE audit ADD COLUMN reason text NOT NULL DEFAULT '';
