# shellcheck shell=bash
# The stage runner and the stages that .ci/quick, .ci/run and .ci/soak share. They source this file.
#
# A stage is a function that takes its sizes as arguments and fails with a non-zero status. No stage
# asserts a timing. A stage that needs root prints NOT RUN without it, and fails if CI is set.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# Child processes see no Pinion variable unless a stage passes one, and Cargo builds with the
# profiles of Cargo.toml. The scripts themselves can still read the Pinion variables.
# shellcheck disable=SC2163 # the expansion is a list of variable names
[[ -z ${!PINION_*} ]] || export -n "${!PINION_@}"
unset "${!CARGO_PROFILE_@}"
export CARGO_TERM_COLOR=never

script=.ci/$(basename "$0")
# shellcheck disable=SC2034 # used by the scripts that source this file
first_seed=${PINION_SEED:-1}
target=${CARGO_TARGET_DIR:-target}
# The programs that `cargo test --workspace` builds. They have debug assertions and planted bugs.
bin=$target/debug
scratch=$(mktemp -d "${TMPDIR:-/var/tmp}/pinion-ci.XXXXXX")
touch "$scratch/summary"
selected=()
background_count=0

clean_up() {
  local group
  for group in $(jobs -rp); do kill -- "-$group" 2>/dev/null || true; done
  rm -rf "$scratch"
}
trap clean_up EXIT

# ---- Running stages ----

# select_stages 'KNOWN...' [NAME...]: restricts the run to the named stages. No name selects all.
select_stages() {
  local known=$1 name
  shift
  for name in "$@"; do
    if [[ " $known " != *" $name "* ]]; then
      echo "$script: unknown stage '$name'. Choose from: $known" >&2
      exit 2
    fi
  done
  selected=("$@")
}

is_selected() {
  ((${#selected[@]} == 0)) || [[ " ${selected[*]} " == *" $1 "* ]]
}

# stage NAME COMMAND...: runs the command if the stage is selected.
stage() {
  if is_selected "$1"; then timed "$@"; fi
}

# timed NAME COMMAND...: runs the command and prints its duration. A failure ends the script.
timed() {
  local name=$1 from=$SECONDS status cpu
  cpu=$(mktemp "$scratch/XXXXXX")
  shift
  echo "== $name"
  # Bash ignores `set -e` inside a condition, so the command must not run in one.
  set +e
  (
    set -e
    trap 'times >"$cpu"' EXIT
    "$@"
  )
  status=$?
  set -e
  if ((status != 0)); then
    echo "== $name FAILED after $((SECONDS - from)) s. Rerun: ${PINION_SEED:+PINION_SEED=$PINION_SEED }$script ${name%% *}"
    exit 1
  fi
  cpu=$(awk -F '[ms]' '{ total += ($1 + $3) * 60 + $2 + $4 } END { printf "%.0f", total }' "$cpu")
  printf '%-14s %4d s %5d s of CPU\n' "$name" $((SECONDS - from)) "$cpu" >>"$scratch/summary"
  echo "== $name ok, $((SECONDS - from)) s, $cpu s of CPU"
}

# in_background NICENESS COMMAND...: runs the command at a low CPU priority, in its own process group.
in_background() {
  local log=$scratch/background-$((background_count++))
  set -m
  (
    # Without root, this fails if the priority is lower already.
    renice -n "$1" -p "$BASHPID" >/dev/null || true
    "${@:2}"
    # Bash forgets the exit status of a finished job when a later child gets the same process id.
    touch "$log.passed"
  ) </dev/null >"$log" 2>&1 &
  set +m
}

# Waits for the background commands and prints their output. Fails if one of them failed.
wait_for_background() {
  local index status=0
  wait
  for ((index = 0; index < background_count; index++)); do
    cat "$scratch/background-$index"
    [[ -e $scratch/background-$index.passed ]] || status=1
  done
  return "$status"
}

print_summary() {
  echo "== $script passed"
  cat "$scratch/summary"
  printf '%-14s %4d s\n' total "$SECONDS"
}

# not_run REASON: ends the current stage, as a failure only in CI.
not_run() {
  echo "NOT RUN: $1"
  [[ -z ${CI:-} ]]
  exit
}

# sum KEY FILE...: adds up the numbers of all KEY=NUMBER fields in the files.
sum() {
  awk -v key="$1=" '
    { for (i = 1; i <= NF; i++) if (index($i, key) == 1) total += substr($i, length(key) + 1) }
    END { printf "%.0f\n", total }' "${@:2}" </dev/null
}

new_directory() {
  mktemp -d "$scratch/XXXXXX"
}

# ---- Building ----

install_packages() {
  local missing=()
  command -v cc >/dev/null || missing+=(gcc libc6-dev)
  command -v make >/dev/null || missing+=(make)
  command -v git >/dev/null || missing+=(git)
  type -P kill >/dev/null || missing+=(procps)
  command -v redis-server >/dev/null || missing+=(redis-server)
  command -v redis-benchmark >/dev/null || missing+=(redis-tools)
  command -v systemd-analyze >/dev/null || missing+=(systemd)
  command -v valgrind >/dev/null || missing+=(valgrind)
  install_debian "${missing[@]}"
}

# install_debian [PACKAGE...]
install_debian() {
  if (($# == 0)); then return; fi
  ((EUID == 0)) || not_run "installing packages needs root: apt-get install $*"
  export DEBIAN_FRONTEND=noninteractive
  apt-get update -q
  apt-get install -y -q --no-install-recommends "$@"
}

# need_toolchains PROGRAM...: ends the stage if a program is missing or too old. Debian's packages are too old.
need_toolchains() {
  local -A minimum=([python3]=3.15 [node]=26 [go]=1.27 [javac]=25 [mvn]=3.10)
  local program flag found
  for program in "$@"; do
    flag=--version
    if [[ $program == go ]]; then flag=version; fi
    found=$("$program" "$flag" 2>/dev/null | grep -oE '[0-9]+(\.[0-9]+)+|[0-9]+$' | sed -n 1p) || true
    printf '%s\n' "${minimum[$program]}" "$found" | sort --version-sort --check=quiet ||
      not_run "needs $program ${minimum[$program]} or newer, but the PATH has ${found:-none}"
  done
}

check_format() {
  cargo fmt --all --check
}

clippy() {
  # This profile shares macros and C libraries with the test build.
  cargo clippy --profile test --workspace --all-targets --locked \
    --features pinion-core/glommio,pinion-gateway/generate -- -D warnings
}

# Always selects the whole workspace. Another selection enables other features of the dependencies,
# and Cargo would build them a second time.
cargo_test() {
  cargo test --workspace --locked "$@"
}

# ---- Simulation, on virtual time ----

# crash_points FIRST_SEED POINTS. A point is one crash with one pattern of surviving writes.
crash_points() {
  "$bin/pinion-sim" crash-points --first-seed "$1" --points "$2" --failures $(($2 / 2)) --flips $(($2 * 5))
}

# simulate FIRST_SEED SEEDS [FLAG...]
simulate() {
  "$bin/pinion-sim" --first-seed "$1" --seeds "$2" "${@:3}"
}

# ---- Random input ----

# fuzz FIRST_SEED SECONDS_PER_TARGET
fuzz() {
  PINION_SEED=$1 PINION_FUZZ_SECONDS=$2 cargo_test --tests fuzz -- --test-threads 4 --show-output
}

# differential SEED COMMANDS: sends random commands to Pinion and redis-server and compares replies.
differential() {
  command -v redis-server >/dev/null || not_run "redis-server is not installed"
  PINION_SEED=$1 PINION_ORACLE_COMMANDS=$2 cargo_test --test it oracle::served -- --nocapture
}

# ---- Real processes ----

# torture SEED KILLS: kills a server under load and checks every acknowledged write.
torture() {
  local dir
  dir=$(new_directory)
  "$bin/pinionctl" torture --seed "$1" --kills "$2" --data-dir "$dir/data" --server "$bin/pinion"
  rm -rf "$dir"
}

# power_cut SEED CUTS: like torture, but unsynced writes are lost. Then checks that the same test
# catches a server that acknowledges writes before it syncs them.
power_cut() {
  if ((EUID != 0)) || [[ ! -c /dev/fuse ]]; then not_run "needs root and /dev/fuse"; fi
  local command=("$bin/pinionctl" power-cut --seed "$1" --server "$bin/pinion") output
  "${command[@]}" --cuts "$2"
  if output=$(PINION_PLANTED=acknowledge-before-sync "${command[@]}" --cuts 50 --output "$(new_directory)" 2>&1); then
    echo "acknowledge-before-sync was not caught: $output"
    return 1
  fi
  if [[ $output != *allowed* ]]; then
    echo "acknowledge-before-sync failed for another reason: $output"
    return 1
  fi
  echo "acknowledge-before-sync was caught: ${output%%;*}"
}

# full_disk SEED ROUNDS: fills the file system under a server, then frees space again. Then lets a
# server fill its disk by itself, and delete keys.
full_disk() {
  if ((EUID != 0)) || [[ ! -c /dev/loop-control ]]; then not_run "needs root and loop devices"; fi
  "$bin/pinionctl" full-disk --seed "$1" --rounds "$2" --server "$bin/pinion"
  cargo_test --test it disk_reserve:: -- --ignored
}

# several_disks SEED KILLS ROUNDS: kills, power cuts and full disks on three file systems, while ranges split and merge.
# A round of full disks takes minutes, so only .ci/soak asks for any.
several_disks() {
  if ((EUID != 0)) || [[ ! -c /dev/fuse || ! -c /dev/loop-control ]]; then not_run "needs root, /dev/fuse and loop devices"; fi
  local flags=(--seed "$1" --server "$bin/pinion" --disks 3 --ranges) output
  PINION_SEED=$1 PINION_KILLS=$2 cargo_test --test it torture::a_node_on_three -- --ignored --nocapture
  "$bin/pinionctl" power-cut "${flags[@]}" --cuts "$2" --life-ms-max 800
  if output=$(PINION_PLANTED=volume-not-synced "$bin/pinionctl" power-cut "${flags[@]}" --cuts 50 --output "$(new_directory)" 2>&1); then
    echo "volume-not-synced was not caught: $output"
    return 1
  fi
  echo "volume-not-synced was caught: ${output%%;*}"
  if (($3 > 0)); then "$bin/pinionctl" full-disk "${flags[@]}" --rounds "$3"; fi
}

# chaos SEED SECONDS [FLAG...]: a cluster under load and faults. Network and disk faults need root,
# and CI requires them.
chaos() {
  local dir faults=()
  dir=$(new_directory)
  if [[ -n ${CI:-} ]]; then faults=(--faults "processes,network,disks"); fi
  if ! "$bin/pinionctl" chaos "${faults[@]}" --seed "$1" --seconds "$2" --port 7300 --dir "$dir" "${@:3}"; then
    tail -n 20 "$dir"/*.log
    return 1
  fi
  rm -rf "$dir"
}
