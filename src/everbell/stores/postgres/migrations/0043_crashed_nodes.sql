-- Whether the node was declared dead while it was neither drained nor stopping.
ALTER TABLE nodes ADD COLUMN has_crashed boolean NOT NULL DEFAULT false;

-- Nodes poll for these few among all that have ended.
CREATE INDEX nodes_crashed ON nodes (state) WHERE has_crashed;
