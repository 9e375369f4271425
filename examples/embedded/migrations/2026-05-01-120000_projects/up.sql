CREATE TABLE projects (path text PRIMARY KEY, owner text NOT NULL);
