-- The write quorums that reports assume. No foreign key: the demand of a router outlasts a restart of its supervisor.
CREATE TABLE write_demands (
    -- Empty: the operator's setting, which does not expire.
    supervisor text PRIMARY KEY,
    -- `majority` or a number of copies; several are separated by spaces.
    quorums text NOT NULL,
    at timestamptz NOT NULL DEFAULT clock_timestamp()
);
