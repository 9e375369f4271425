-- What each table is for, as `\dt+` and `\ds+` show it in `psql`. Praefect's tables are not commented.

COMMENT ON TABLE settings IS 'Settings that all supervisors share, and the id of the cluster. One row.';
COMMENT ON TABLE supervisors IS 'Registered supervisors, with the time of their last heartbeat.';
COMMENT ON TABLE vote_reasons IS 'Why a supervisor does not vote a node up, for operators.';
COMMENT ON TABLE storages IS 'Priority, drain and penalty of a storage. A storage without a row has priority 100.';
COMMENT ON TABLE decisions IS 'Elections and bulk failovers of the last 30 days, with their reasons and evidence.';
COMMENT ON TABLE primary_changes IS 'History of the primaries of repositories, for 30 days.';
COMMENT ON TABLE shard_changes IS 'History of the primaries of virtual storages, for 30 days.';
COMMENT ON TABLE eras IS 'Eras of the database. An era begins when another server, timeline or backup takes its place.';
COMMENT ON TABLE changes IS 'The change feed: each notification of the last hour.';
COMMENT ON TABLE pending_facts IS 'Repositories whose facts version is still to be raised, because their rows were locked.';
COMMENT ON TABLE epoch_logs IS 'The epoch log of each node, by which a node without its data is recognised.';
COMMENT ON TABLE replications IS 'The queue of replicas that need data.';
COMMENT ON TABLE operations IS 'Planned changes by operators: who, when, why, and the result.';
COMMENT ON TABLE pauses IS 'The pause of automatic failover. At most one row.';
COMMENT ON TABLE repository_changes IS 'Repositories with changed replicas, for an hour: supervisors count only these again.';
COMMENT ON TABLE cluster_labels IS 'The name of the cluster, the zones of its nodes, and the preferred zone.';
COMMENT ON TABLE cluster_events IS 'Verdicts about nodes and pauses of automatic failover, for 30 days.';
COMMENT ON TABLE later_migrations IS 'Migrations that are hidden from supervisors of the first release.';
COMMENT ON SEQUENCE primary_epochs IS 'The lower part of epochs.';
COMMENT ON SEQUENCE incarnations IS 'Numbers of registrations of supervisors.';
COMMENT ON TABLE write_demands IS 'The write quorums that reports assume: those of routers, and the setting for a cluster without any.';
COMMENT ON TABLE stored_nodes IS 'Nodes that operators have added, decommissioned or removed without a configuration file.';
COMMENT ON TABLE placement_settings IS 'The settings of placement that differ from their defaults.';
COMMENT ON TABLE mover IS 'The lease of the supervisor that carries out moves. At most one row.';
COMMENT ON TABLE moves IS 'Moves of replicas that wait or run.';
COMMENT ON TABLE deletions IS 'Data that nodes are to delete. A finished row stays for a day, to fence late calls.';
