#!/bin/sh
# The entrypoint, readiness probe and preStop hook of a node: node.sh start FLAGS… | ready DRAIN [TRIAL] | stop DRAIN WAIT
# DRAIN, TRIAL and WAIT are seconds.
# During an upgrade, pods of the former release get this text too. So it keeps their steps, and only TRIAL leads to a flag that their binary lacks.
set -eu
tls=/etc/quorate/tls
run=/run/quorate

quorate() {
    SSL_CERT_FILE=$tls/ca.crt /opt/quorate/quorate --certificate $tls/tls.crt --key $tls/tls.key --timeout 10 "$@"
}
contains() {
    case $1 in *"$2"*) ;; *) return 1 ;; esac
}
# A plan is read from the database. `quorate node` may show a supervisor's view from before the drain began or expired.
is_drained() {
    plan=$(quorate undrain "$POD_NAME" --dry-run -o json) || fail "cannot find out whether it is drained"
    contains "$plan" '"changes":true'
}
# Kubernetes shows the text in the pod's events.
fail() {
    echo "$POD_NAME $1"
    exit 1
}
# A changed program must serve before the next pod stops. It is tried once for each container, because a failure pauses the service.
# That runs in the background, where the probe's timeout cannot cut it off.
await_trial() {
    if [ ! -e $run/trying ]; then
        : >$run/trying
        (
            result=$(quorate trial "$POD_NAME" --within "$1s" --reason "its pod has started" --yes 2>&1) && result=passed
            echo "${result:-no result}" >$run/trial
        ) </dev/null >/dev/null 2>&1 &
    fi
    [ -s $run/trial ] || fail "tries its program"
    read -r result <$run/trial
    [ "$result" != passed ] || return 0
    # Any other error has tried nothing.
    contains "$result" "does not serve on" || rm $run/trying $run/trial
    fail "has not passed its trial: $result"
}

case $1 in
start)
    shift
    # The directory outlives a crashed container.
    rm -f $run/caught-up $run/trying $run/trial $run/service.sock
    date +%s >$run/started
    export IMAGE_SSL_CERT_FILE="${SSL_CERT_FILE-}" SSL_CERT_FILE=$tls/ca.crt
    exec /opt/quorate/quorate sidecar --certificate $tls/tls.crt --key $tls/tls.key \
        --tls-certificate $tls/tls.crt --tls-key $tls/tls.key --tls-ca $tls/ca.crt "$@"
    ;;
service | own-cas)
    # The sidecar starts the service through this step, so that the service keeps the CAs of its image. Debian has an executable with the
    # first name, which the sidecar would report as the program.
    shift
    SSL_CERT_FILE=$IMAGE_SSL_CERT_FILE
    [ -n "$SSL_CERT_FILE" ] || unset SSL_CERT_FILE
    exec "$@"
    ;;
ready)
    quorate node "$POD_NAME" >/dev/null || fail "is not known to be healthy"
    # The search for outdated replicas reads all repositories, so it ends with its first success.
    [ ! -e $run/caught-up ] || exit 0
    # The next node cannot hand over to a drained one. A drain that outlasts preStop's is an operator's.
    read -r started <$run/started
    if [ "$(date +%s)" -le $((started + $2)) ] && is_drained; then
        fail "is still drained"
    fi
    outdated=$(quorate repo outdated --node "$POD_NAME" -o jsonl)
    [ -z "$outdated" ] || fail "is catching up: quorate repo outdated --node $POD_NAME"
    [ $# -lt 3 ] || await_trial "$3"
    : >$run/caught-up
    ;;
stop)
    # A rolling update ignores the disruption budget, so another node may be down. A plan without `next` is safe.
    deadline=$(($(date +%s) + $3))
    while [ "$(date +%s)" -lt $deadline ]; do
        # Exit code 2: the node is not in the cluster.
        plan=$(quorate drain "$POD_NAME" --dry-run -o json) || [ $? -ne 2 ] || exit 0
        if contains "$plan" '"next":null'; then break; fi
        echo "$POD_NAME cannot be stopped yet"
        sleep 1
    done
    # The drain expires instead of being undone, and never replaces an operator's.
    quorate node "$POD_NAME" >/dev/null || fail "is not known to be healthy, and stops without a drain"
    is_drained || quorate drain "$POD_NAME" --for "$2s" --wait --wait-timeout 20s --reason "its pod stops" --yes
    ;;
*) fail "has no step $1" ;;
esac
