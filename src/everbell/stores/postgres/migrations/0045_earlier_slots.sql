-- What decides the undecided slots from before the hold: see `EarlierSlots`. The default is the
-- rule of 1.5, so the releases that it has stored, or still stores, keep their meaning.
ALTER TABLE releases ADD COLUMN earlier text NOT NULL DEFAULT 'choice';
