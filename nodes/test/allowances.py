"""Every allowance that these tests make for a busy machine, with what it hides. Supervisors run with their default timeouts.

The upper bound of each timeout is beside its lower bound, in the calls of `check_took`.
"""

# Seconds in which a call ends that is not held back. Hides a shorter wait.
SOON = 0.4
# Tries to see a forwarded write overtake a slow one. Hides a wait that happens only sometimes.
OVERTAKING_ATTEMPTS = 4
# Seconds in which Reconcile is retried. Hides healthy replicas that miss the 200 ms for those that are not needed.
RECONCILED_WITHIN = 5
# Seconds until all replicas are up to date after faults. Hides the backoff of minutes after a failed copy.
WELL_WITHIN = 180
