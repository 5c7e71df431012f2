# shellcheck shell=bash
# Runs, times and counts the steps of tests/run and tests/group.

unset PROTOC # raft's build script takes it for a protoc of 2018 and fails
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# The same commit gets the same verdict.
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}
times=() failures=()
scratch=$(mktemp -d)
trap 'chmod -R u+w "$scratch"; rm -rf --one-file-system "$scratch"' EXIT
# Some tests become another user.
chmod 1777 "$scratch"
# A test that lacks something on this machine writes a line to this file.
export QUORATE_NOT_RUN=$scratch/not-run QUORATE_BIN_DIR=$target/debug
install -m 666 /dev/null "$QUORATE_NOT_RUN"

step() { # step NAME COMMAND...: after a failure the run goes on, and fails at its end
    local name=$1 start=$SECONDS
    shift
    printf '\n== %s\n' "$name"
    "$@" || failures+=("$name")
    times+=("$(printf '%6d s  %s' $((SECONDS - start)) "$name")")
}

required() { # required NAME COMMAND...: a step whose failure ends the run
    local before=${#failures[@]}
    step "$@"
    [ ${#failures[@]} = "$before" ] || finish
}

declare -A pids
begin() { # begin NAME COMMAND...: runs it in the background with the lowest priority, until `join NAME` prints its output
    # Background jobs ignore Ctrl-C unless they say otherwise.
    (trap - INT; renice -n 19 -p "$BASHPID" >/dev/null || true; "${@:2}") &>"$scratch/$1.log" &
    pids[$1]=$!
}

join() { # join NAME
    local status=0
    wait "${pids[$1]}" || status=$?
    cat "$scratch/$1.log"
    return "$status"
}

finish() {
    echo
    [ ! -s "$QUORATE_NOT_RUN" ] || echo "$(sort -u "$QUORATE_NOT_RUN" | wc -l) tests lacked root or a program; see NOT RUN above"
    printf '%s\n' "${times[@]}"
    printf '%6d s  in all\n' $SECONDS
    [ ${#failures[@]} = 0 ] || printf 'FAILED: %s\n' "${failures[@]}"
    printf 'steps: %d passed, %d failed\n' $((${#times[@]} - ${#failures[@]})) ${#failures[@]}
    exit $((${#failures[@]} > 0))
}
