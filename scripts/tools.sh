# shellcheck shell=bash
# `need TOOL...` for the steps: finds each tool, or installs it. Debian's packages need root; those of conda-forge need micromamba.

tools=${CARGO_TARGET_DIR:-target}/tools
[[ $tools == /* ]] || tools=$PWD/$tools
# Debian keeps pgbouncer, ip and nft in /usr/sbin, which is not in everybody's PATH.
export PATH="$tools/go/bin:$tools/node/bin:$PATH:$tools:$tools/temporal/bin:$tools/gitea/bin:$tools/fsx/bin:$tools/cargo-deny/bin:$HOME/.cargo/bin:/usr/sbin"

is_installed() {
  case $1 in
    rustfmt) cargo fmt --version ;;
    clippy) cargo clippy --version ;;
    postgres) [ -n "${POSTGRES_BIN-}" ] || command -v initdb || compgen -G '/usr/lib/postgresql/*/bin/initdb' ;;
    chromium) [ -n "${CHROMIUM-}" ] || command -v chromium || command -v chromium-browser || command -v google-chrome ;;
    python) python3 -c 'import ensurepip' ;;
    # Fails if this Go is too old for the module.
    go) go -C nodes/go list -m ;;
    node) command -v npm && node -e 'process.exit(parseInt(process.versions.node) < 20 ? 1 : 0)' ;;
    procps) type -P kill ;;
    java) command -v javac && command -v mvn ;;
    *) command -v "$1" ;;
  esac >/dev/null 2>&1
}

update_lists() { [ -n "${has_lists-}" ] || { apt-get update && has_lists=true; }; }

from_debian() {
  if ! command -v apt-get >/dev/null || [ "$(id -u)" -ne 0 ]; then
    echo "on Debian: sudo apt-get install $*" >&2
    return 1
  fi
  update_lists && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends "$@" </dev/null
}

# from_conda TOOL PACKAGE: for what is missing or too old in Debian.
from_conda() {
  command -v micromamba >/dev/null || { echo "install $2, or micromamba" >&2; return 1; }
  timeout 600 micromamba create --quiet --yes --prefix "$tools/$1" --override-channels -c conda-forge "$2" && hash -r
}

# unpack PROGRAM PACKAGE: takes one program out of a package that would start a service if it were installed.
unpack() (
  directory=$(mktemp -d) && cd "$directory" || exit
  trap 'rm -rf "$directory"' EXIT
  [ "$(id -u)" -ne 0 ] || update_lists
  apt-get download "$2" && dpkg-deb --extract "$2"_*.deb . && mv "usr/bin/$1" "$tools"
)

install_tool() {
  mkdir -p "$tools" || return
  case $1 in
    rustfmt | clippy) rustup component add "$1" ;;
    cc) from_debian build-essential ;;
    postgres) from_debian postgresql ;;
    python) from_debian python3-venv ;;
    java) from_debian default-jdk-headless maven ;;
    ip) from_debian iproute2 ;;
    systemd-analyze) from_debian systemd ;;
    nft) from_debian nftables ;;
    promtool) unpack promtool prometheus || unpack promtool promtool ;;
    etcd) unpack etcd etcd-server ;;
    gitea) from_conda gitea gitea ;;
    ssh) from_debian openssh-client ;;
    redis-cli) from_debian redis-tools ;;
    # One binary has both names. The package redis-server would only add the link, and start a service.
    redis-server) from_debian redis-tools && ln -sf /usr/bin/redis-check-rdb "$tools/redis-server" ;;
    mosquitto_pub) from_debian mosquitto-clients ;;
    wsdump) from_debian python3-websocket ;;
    temporal) from_conda temporal temporalio-cli ;;
    cargo-deny) from_conda cargo-deny cargo-deny || cargo install cargo-deny --locked --debug --root "$tools/cargo-deny" ;;
    patroni) from_debian patroni python3-etcd ;;
    fsx) cargo install fsx --version 0.3.2 --locked --debug --root "$tools/fsx" ;;
    fusermount3) from_debian fuse3 ;;
    mkfs.ext4) from_debian e2fsprogs ;;
    go) from_conda go 'go-nocgo>=1.26' ;;
    node) from_conda node 'nodejs>=20' ;;
    *) from_debian "$1" ;;
  esac
}

# Exits unless Rust and a C compiler are there. It installs neither.
require_compilers() {
  is_installed cargo || { echo "cargo is missing: install Rust 1.95 or newer from https://rustup.rs" >&2; exit 1; }
  is_installed cc || { echo "a C compiler is missing; on Debian: sudo apt-get install build-essential" >&2; exit 1; }
}

# Fails if a tool stays missing.
need() {
  local tool
  for tool; do
    is_installed "$tool" || { install_tool "$tool" && is_installed "$tool"; } || { echo "$tool is missing" >&2; return 1; }
  done
}
