-- Whether the node was declared dead while it was neither drained nor stopping.
ALTER TABLE nodes ADD COLUMN has_crashed boolean NOT NULL DEFAULT false;
