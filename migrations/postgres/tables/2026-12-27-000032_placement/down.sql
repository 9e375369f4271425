DROP TABLE stored_nodes, placement_settings, mover, moves, deletions;
