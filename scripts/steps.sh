# shellcheck shell=bash
# The steps of scripts/test and scripts/verify: what each needs and does, and how they are run.
. scripts/tools.sh

# What CI runs after `basic` and `build`. The first mostly wait, and the second only compute, so they run side by side.
# Those that call cargo come first and last, when clippy does not hold its lock.
ci_tests=(servers histories etcd redis nodes page mounts)
ci_checks=(format style shared-build clippy rustdoc services)
# What only scripts/verify runs, the longest last.
verify_only=(
  public-api deny features searches clients conformance counters helm systemd kubernetes stopped-library fsx mmap temporal optuna
  gitea transfers embedded libraries upgrade drills growth patroni etcd-benchmark sidecar-defects simulation-defects guards
)
all_steps=(basic build "${ci_tests[@]}" "${ci_checks[@]}" "${verify_only[@]}")
# Parts and groups of those.
# shellcheck disable=SC2034 # For the scripts that read this file.
known_steps=("${all_steps[@]}" unit rust codegen notes tools)

target=${CARGO_TARGET_DIR:-target}
program=$target/debug/quorate
optimized=$target/dist/quorate
histories=server/tests/histories

# Two threads for each core, for tests that wait for sockets and files half of the time.
threads=${RUST_TEST_THREADS:-$((2 * $(getconf _NPROCESSORS_ONLN 2>/dev/null || echo 1)))}

everything=(--workspace --all-features --locked)
# The packages with tests that are not among the default members of Cargo.toml.
programs=(-p quorate-benches -p quorate-embedded-example -p quorate-server -p quorate-test-rig -p xtask --all-features --locked)
servers=(-p quorate-test-postgres "${programs[@]}")
view=(-p quorate-files --features mount-tests --lib --locked)
disks=(-p quorate-sidecar --test disks --locked)

mount_tools=(fusermount3 mkfs.ext4 python)
tcp_tools=(redis-server redis-cli mosquitto mosquitto_pub websocketd wsdump)
server_tools=(postgres pgbouncer chromium shellcheck promtool procps git openssl strace systemd-analyze "${mount_tools[@]}" "${tcp_tools[@]}")
history_tools=(go postgres ip nft mkfs.ext4)

# Builds the binaries as the tests do, so that no dependency is built twice.
binaries() {
  has_passed build || cargo test "${servers[@]}" -p quorate-blobs --no-run --test program --test usage
}

# The build that the README installs.
optimized_binary() { cargo build --profile dist --locked -p quorate-server; }

xtask() { cargo run --quiet --locked -p xtask -- "$@"; }

# The sets that the manual names, and each feature alone. The empty set proves that the rules are pure.
check_features() {
  local features
  for features in '' runtime testing grpc spans backchannel metrics,backchannel sqlite postgres grpc,postgres \
    sqlite,grpc sqlite,grpc,testing default; do
    cargo check -p quorate --lib --locked --no-default-features --features "$features" || return
  done
  cargo check --locked -p quorate-server
}

# features_of OPTIONS...: a line for each crate that the tests of these packages use, with its features.
features_of() { cargo tree --prefix none --format '{p} {f}' "$@" | sed 's/ (\*)$//' | sort -u; }

check_shared_build() {
  local whole parts differing
  whole=$(features_of --workspace --features quorate-server/otlp --locked) || return
  parts=$(features_of --locked && features_of "${programs[@]}" && features_of -p quorate-test-postgres --all-features --locked) || return
  differing=$(grep -vxF -- "$whole" <<<"$parts") || return 0
  printf 'Some tests build these crates with fewer features than the workspace does:\n%s\n' "$differing"
  echo "Give them these in tests/features/Cargo.toml:"
  grep -F -- "$(cut -d ' ' -f 1,2 <<<"$differing")" <<<"$whole"
  return 1
}

# What `cargo test` runs, but two binaries at a time: some mostly wait, and others only compute.
test_basic() {
  local claims=$results/claims code=0
  local lane=(cargo test --locked --quiet --no-fail-fast --tests --config "target.'cfg(all())'.runner=['scripts/run-once']")
  cargo test --locked --no-run && rm -rf "$claims" && mkdir "$claims" || return
  local -x RUST_TEST_THREADS=$threads CLAIMS
  CLAIMS=$(cd "$claims" && pwd)

  "${lane[@]}" &
  local other=$!
  cargo test --locked --quiet --no-fail-fast --doc >"$claims/doc" 2>&1 || code=$?
  cat "$claims/doc"
  "${lane[@]}" || code=$?
  wait "$other" && return $code
}

test_servers() {
  local code=0
  RUST_TEST_THREADS=$threads cargo test -p quorate-test-postgres --all-features --locked --no-fail-fast || code=$?
  # One thread for each core, because each test starts a cluster of processes.
  cargo test "${programs[@]}" --no-fail-fast -- --skip page:: --skip packaging:: && return $code
}

# perform STEP. Its callers test the result, which turns `set -e` off: join commands with &&.
perform() {
  case $1 in
    basic) test_basic ;;
    unit) cargo test --locked --quiet --lib --test actors && cargo test "${programs[@]}" --quiet --test tidy ;;
    codegen) cargo test --locked -p xtask --bins generated_code ;;
    rust) perform basic && perform mounts && perform servers && perform page ;;
    tools) need "${server_tools[@]}" "${history_tools[@]}" etcd node java rustfmt clippy ;;

    build) cargo test "${servers[@]}" -p quorate-blobs --no-run ;;
    mounts)
      need "${mount_tools[@]}" && cargo test "${disks[@]}" && cargo test "${view[@]}" -- view::tests --skip fsx_passes
      ;;
    servers) need "${server_tools[@]}" && test_servers ;;
    # Apart, because a browser's start stalls the supervisors of the API's tests.
    page) need "${server_tools[@]}" && cargo test "${servers[@]}" --no-fail-fast --tests -- page:: packaging:: ;;
    histories) need "${history_tools[@]}" && binaries && "$histories/test" "$program" ;;
    etcd) need "${history_tools[@]}" etcd && binaries && "$histories/files" "$program" etcd ;;
    redis) need "${history_tools[@]}" redis-server && binaries && "$histories/files" "$program" redis ;;
    nodes) need go python ip && binaries && nodes/check "$target/debug" ;;

    format) need rustfmt && cargo fmt --all --check ;;
    style | notes) need go python node shellcheck && scripts/lint ;;
    shared-build) check_shared_build ;;
    clippy)
      need clippy && cargo clippy "${everything[@]}" --all-targets --keep-going -- -D warnings &&
        cargo clippy "${everything[@]}" --test disks -- -D warnings
      ;;
    rustdoc) RUSTDOCFLAGS=-Dwarnings cargo doc "${everything[@]}" --no-deps ;;

    public-api) xtask public-api --check ;;
    # Advisories need a database from the network; run `cargo deny check advisories` where that is allowed.
    deny) need cargo-deny && cargo deny --workspace --all-features check bans licenses sources ;;
    embedded) need git && examples/embedded/tests/outside ;;
    features) check_features ;;
    clients | conformance) need go python && binaries && "server/tests/$1/test" "$program" ;;
    counters) need node && binaries && examples/counters/test "$program" ;;
    helm) need python postgres openssl redis-server redis-cli && binaries && packaging/helm/test "$program" ;;
    systemd) need mmdebstrap ip rsync openssl procps && optimized_binary && packaging/systemd/test "$optimized" ;;
    kubernetes) need mmdebstrap ip openssl procps && optimized_binary && packaging/helm/test-kubernetes "$optimized" ;;
    services) need go python node java && "$histories/services/build" ;;
    stopped-library)
      need "${history_tools[@]}" python && binaries &&
        LANGUAGES=python SITUATIONS=graceful DIGEST=0 "$histories/libraries" "$program"
      ;;
    fsx) need "${mount_tools[@]}" fsx && VIEW_SEEDS=8 cargo test "${view[@]}" view::tests::random ;;
    searches)
      local -x PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-$RANDOM}
      echo "PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED"
      need postgres && QUORATE_HISTORIES=300 cargo test "${everything[@]}" --test stores --test postgres ::histories &&
        TEST_LENGTH=long cargo test --locked --test actors --test properties --test schedules --test simulation
      ;;
    mmap | temporal | optuna)
      need "${history_tools[@]}" python temporal && binaries && SECONDS_OF_FAULTS=120 "$histories/files" "$program" "$1"
      ;;
    gitea) need "${history_tools[@]}" gitea git ssh && binaries && SECONDS_OF_FAULTS=120 "$histories/files" "$program" gitea ;;
    transfers) need "${mount_tools[@]}" && TEST_LENGTH=long cargo test "${servers[@]}" --test program large_transfers -- --nocapture ;;
    libraries) need "${history_tools[@]}" python node java && binaries && "$histories/libraries" "$program" ;;
    upgrade) need "${history_tools[@]}" git && binaries && "$histories/upgrade" "$program" ;;
    drills)
      local drill=(server/tests/drills/run "$optimized" faults -megabytes 20 -upload 10 -outage 10 -busy 10)
      need go python postgres sqlite3 strace && optimized_binary && "${drill[@]}" && "${drill[@]}" -commands
      ;;
    growth) need go python postgres sqlite3 && optimized_binary && server/tests/drills/run "$optimized" growth ;;
    patroni)
      need go python postgres sqlite3 etcd procps openssl patroni && optimized_binary &&
        server/tests/drills/run "$optimized" patroni
      ;;
    etcd-benchmark)
      # Only that it works. Its figures need two optimized builds.
      need go postgres etcd && cargo test "${servers[@]}" --no-run --test program --test smoke &&
        go run ./benches/etcd -duration 1s -rows '1 caller' "$program"
      ;;
    sidecar-defects) xtask sidecar-defects ;;
    simulation-defects) xtask simulation ;;
    guards) need "${server_tools[@]}" && CARGO_INCREMENTAL=1 xtask guards --journal "$results/guards-${commit-}.passed" ;;
    *) echo "the step $1 has no command" >&2 && return 2 ;;
  esac
}

# check_steps STEP...: exits unless all exist.
check_steps() {
  local step
  for step; do
    [[ $step != *' '* && " ${known_steps[*]} " == *" $step "* ]] && continue
    echo "$0: \"$step\" is no step. The steps: ${known_steps[*]}" >&2
    exit 2
  done
}

say() { printf '\n== %s\n' "$*"; }

# The directory with the log and the result of each step. The script that reads this file sets it.
results=

# has_passed STEP: on the code of `$commit`, if that is set.
has_passed() { grep -qs "^ok .* ${commit-}\$" "$results/$1.result"; }

# run STEP...: goes on after a failure, so that one run tells everything. A step that cannot run here has failed.
run() {
  local step start outcome
  for step; do
    start=$SECONDS outcome=ok
    say "$step"
    rm -f "$results/$step.result"
    perform "$step" </dev/null > >(tee "$results/$step.log") 2>&1 || outcome=FAILED
    printf '%-8s %5ds  %-18s %s\n' "$outcome" $((SECONDS - start)) "$step" "${commit-}" >"$results/$step.result"
  done
}

# summarize STEP...: succeeds only if each has passed.
summarize() {
  local step code=0
  # Failures once more, because a long log is often cut in the middle.
  for step; do
    grep -qs '^FAILED' "$results/$step.result" || continue
    say "the end of the failed step: $step"
    # Backtraces, and the test binaries after one that has failed, would push its panic out.
    if grep -q '^failures:$' "$results/$step.log"; then
      sed -n '/^failures:$/,/^test result: FAILED/p' "$results/$step.log" | grep -Ev '^ +([0-9]+:|at) ' | tail -n 100
    else
      grep -v -e '^ok ' -e ' \.\.\. ok$' "$results/$step.log" | tail -n 60 || true
    fi
  done

  say "summary, after ${SECONDS}s"
  for step; do
    cat "$results/$step.result" 2>/dev/null || printf '%-16s %s\n' 'not run' "$step"
    grep -qs '^ok' "$results/$step.result" || code=1
  done
  return $code
}
