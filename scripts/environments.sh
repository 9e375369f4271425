# shellcheck shell=bash
# What the tests and linters of other languages than Rust share. Each `use_` function installs its packages once, below target/tools.

root=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")
tools=$(cd "$root" && realpath -m "${CARGO_TARGET_DIR:-target}/tools")
mkdir -p "$tools"
# scripts/tools.sh installs there.
export PATH="$tools/go/bin:$tools/node/bin:$PATH:$tools:$tools/temporal/bin:$tools/helm/bin:/usr/sbin:/sbin"

# Exit code 77 is no success: the test lacks a tool or a privilege.
cannot_run() {
  printf 'not tested: %s\n' "$*" >&2
  exit 77
}

require() {
  local tool
  for tool; do
    command -v "$tool" >/dev/null || cannot_run "$tool is missing"
  done
}

# install_once DIRECTORY FUNCTION FILE...: calls the function in the emptied directory, unless it has succeeded with equal files.
install_once() (
  flock 9 || exit
  cat "${@:3}" | cmp -s - "$1/installed" && exit
  rm -rf "$1" && mkdir "$1" && cd "$1" && "$2" && cat "${@:3}" >installed
) 9>"$1.lock"

install_python() {
  python3 -m venv . && bin/pip install --quiet --disable-pip-version-check uv==0.14.0 &&
    bin/uv pip install --quiet --system-certs --python bin/python3 --requirement "$root/scripts/requirements.txt"
}

# Puts the one Python environment on the PATH.
use_python() {
  install_once "$tools/venv" install_python "$root"/{scripts,nodes/test,nodes/python}/requirements.txt ||
    cannot_run "Python's packages cannot be installed"
  export PATH="$tools/venv/bin:$PATH" PYTHONPYCACHEPREFIX="$tools/bytecode" RUFF_NO_CACHE=true
}

install_node() {
  cp "$root"/examples/counters/package{,-lock}.json . && npm ci --include=dev --ignore-scripts --no-audit --no-fund --loglevel=error
}

# use_node DIRECTORY: gives a directory outside the checkout the packages of examples/counters.
use_node() {
  require node npm
  node -e 'process.exit(parseInt(process.versions.node) < 20 ? 1 : 0)' || cannot_run "Node.js is older than 20"
  install_once "$tools/npm" install_node "$root"/examples/counters/package{,-lock}.json || cannot_run "npm's packages cannot be installed"
  cp "$tools/npm/package.json" "$1"
  ln -sfn "$tools/npm/node_modules" "$1/node_modules"
}

# use_go MODULE: all modules get the same flags, so that they share compiled packages.
use_go() {
  require go
  # The compiler is faster with fewer collections.
  go() { GOGC=400 command go "$@"; }
  export CGO_ENABLED=0 GOFLAGS='-buildvcs=false -gcflags=all=-dwarf=false'
  go -C "$1" mod download || cannot_run "the Go modules of $1 cannot be fetched"
}

use_helm() {
  command -v helm >/dev/null ||
    timeout 300 micromamba create --quiet --yes --prefix "$tools/helm" --override-channels -c conda-forge kubernetes-helm ||
    cannot_run "helm is missing, and micromamba cannot install it"
}

# generate_notes DIRECTORY [OPTION OF PROTOC...]: the modules that examples/notes imports.
generate_notes() {
  python3 -m grpc_tools.protoc -I"$root/examples/notes" -I"$root/proto/quorate/snapshot/v1" \
    --python_out="$1" --grpc_python_out="$1" "${@:2}" notes.proto snapshot.proto
}

is_listening() { (: <"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }

# Sets `port` for `quorate dev --supervisors 1`, whose router is 10 above. A lock keeps other scripts from both ports until this one
# exits. They are below the ephemeral range, and above those of `dev`, of files mode and of the Rust rig.
reserve_dev_port() {
  local lock
  for ((port = 32000; port < 32760; port += 20)); do
    exec {lock}>"$tools/port-$port.lock"
    if flock --nonblock "$lock" && ! is_listening "$port" && ! is_listening $((port + 10)); then return; fi
    exec {lock}>&-
  done
  cannot_run "no port from 32000 to 32759 is free"
}
