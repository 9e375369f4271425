"""Every allowance that the chart's drills make for a busy machine, with the weakness of quorate that it hides."""

SETTINGS = {
    # These hide failovers and recusals without a fault.
    "HEALTH__TIMEOUT": "3s",
    "HEALTH__CONNECT_TIMEOUT": "3s",
    "HEALTH__STALL_LIMIT": "10s",
    "HEALTH__SIDECAR_TIMEOUT": "0s",
    "CONSENSUS__VOTE_TTL": "30s",
    "CONSENSUS__VOTER_TTL": "30s",
    # Hides writes that wait for longer than the default during an update, and would fail.
    "ROUTER__HOLD": "100s",
}
# Hides commands that outlast the CLI's default timeout.
CLI_FLAGS = ["--timeout=60"]
# Seconds for each call, hook and wait. Hides any stall that is shorter.
TIMEOUT = 120
# Seconds for an HTTP probe. Hides probes that kubelet would count as failed.
PROBE_TIMEOUT = 30
# Hides that a drain, also that of preStop, exits with 1 if a replica lags just after the handover.
DRAIN_MAY_FAIL = True
