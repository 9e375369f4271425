DROP TABLE write_demands;
