DROP TABLE stored_nodes;
DROP TABLE placement_settings;
DROP TABLE mover;
DROP TABLE moves;
DROP TABLE deletions;
