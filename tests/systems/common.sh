# Shared by `table` and `border`: a cluster with a network, and rows that pass, fail or are not run.
# ROWS is a regular expression that chooses rows by name. PATIENCE is the number of seconds to wait for anything.

PATH=${QUORATE_BIN_DIR:?it names the folder of the programs}:$PATH
PATIENCE=${PATIENCE:-90}
GATEWAY=10.78.0.254
export QUORATE_SERVERS=10.77.0.1:7440,10.77.0.2:7440,10.77.0.3:7440
failures=0 helpers=() lent=() subject=

outside() { nsenter --net="$net" "$@"; } # runs a command on the machine that is the containers' gateway
ctl() { outside quoratectl --timeout "${PATIENCE}s" "$@"; }
within() { ctl container exec "$1" -- sh -ec "$2" </dev/null; } # within CONTAINER SCRIPT
inside() { within one "$1"; }

is_throwaway() { grep -qw quorate.throwaway /proc/cmdline; }

up() { # up FOLDER: starts the cluster below FOLDER
    work=$(mktemp -d "$1/play.XXXXXX")
    export QUORATE_DEV_DIR=$work/cluster
    trap down EXIT
    if is_throwaway; then up_alone; else up_playground; fi >"$work/up" 2>&1 || { cat "$work/up"; exit 1; }
    ctl network add lan --subnet 10.78.0.0/24 --bridge public --pool 10.78.0.100-10.78.0.199 --gateway $GATEWAY \
        --name-server $GATEWAY >"$work/up" 2>&1 || { cat "$work/up"; exit 1; }
}

up_playground() {
    quoratectl dev up --net --nodes 2 --profile relaxed --runtime "${RUNTIME:-auto}" &&
        net=$(grep -o -m 1 '/proc/[0-9]*/ns/net' "$work/up")
}

# An emulated machine is too slow for a playground. It is a node itself, with one member.
up_alone() {
    local folder=$QUORATE_DEV_DIR
    net=/proc/1/ns/net QUORATE_SERVERS=10.77.0.1:7440
    mkdir -p "$folder"/{agent,shared/templates}
    ip addr replace 10.77.0.1/32 dev lo
    ip link add public up type bridge
    ip addr replace $GATEWAY/24 dev public
    quorated run --data-dir "$folder/member" --name member --listen 10.77.0.1:7440 --peer-listen 10.77.0.1:7441 --insecure \
        --bootstrap alone --profile relaxed 2>"$folder/member.log" &
    member=$! helpers+=($!)
    eventually ctl storage add shared --directory "$folder/shared" && ctl node join node-1 --never-paused --identity "$folder/agent/identity.json" || return 1
    quorate-agent run --state-dir "$folder/agent" --runtime "${RUNTIME:-auto}" --cpu-millis 4000 2>"$folder/agent.log" &
    helpers+=($!)
    eventually sh -c 'quoratectl node show node-1 -o json | jq -e ".node.runtimes[0]"'
}

down() {
    [ -z "${KEEP-}" ] || { echo "kept: $QUORATE_DEV_DIR, $net"; return; }
    if is_throwaway; then
        for agent in "$QUORATE_DEV_DIR"/agent*/; do quorate-agent leave --state-dir "${agent%/}" --within "${PATIENCE}s" >/dev/null 2>&1; done
    else
        quoratectl dev down --purge >/dev/null 2>&1
    fi
    [ ${#helpers[@]} = 0 ] || kill "${helpers[@]}" 2>/dev/null
    wait
    [ ${#lent[@]} = 0 ] || { rm "${lent[1]}"; mv "${lent[@]}"; }
    rm -rf "$work"
}

register() { # register NAME TREE: the tree must be on the file system of the playground
    local target=$QUORATE_DEV_DIR/shared/templates/$1
    # Even links to all its files take minutes in an emulated machine.
    if is_throwaway; then mv "$2" "$target" && ln -s "$target" "$2" && lent=("$target" "$2"); else cp -al "$2" "$target"; fi
    ctl template register "$1" --path "templates/$1" >/dev/null
}

eventually() { # eventually COMMAND...
    local until=$((SECONDS + PATIENCE))
    until "$@" >"$work/last" 2>&1; do
        [ $SECONDS -lt $until ] || { echo "never: $*"; cat "$work/last"; return 1; }
        sleep 0.5
    done
}

is() { # is WANTED COMMAND...: its output is exactly this
    local said
    said=$("${@:2}") || true
    [ "$said" = "$1" ] || { echo "\"$said\" instead of \"$1\""; return 1; }
}

field() { ctl container show "$1" -o json | jq -r ".container | $2"; } # field CONTAINER PATH

lacks() { echo "$1"; exit 77; } # ends a row that cannot run here

row() { # row FUNCTION: stops at its first command that fails
    local name=${1//_/ } began=$SECONDS
    [[ $1 =~ ^(${ROWS:-.*})$ ]] || return 0
    (set -e; "$1") >"$work/said" 2>&1
    case $? in
        0) printf 'ok       %s: %s (%d s)\n' "$subject" "$name" $((SECONDS - began)); sed -n 's/^note: /             /p' "$work/said" ;;
        77) printf 'NOT RUN: %s: %s: %s\n' "$subject" "$name" "$(tail -1 "$work/said")" | tee -a "${QUORATE_NOT_RUN:-/dev/null}" ;;
        *) printf 'FAILED   %s: %s\n' "$subject" "$name"; tail -n 25 "$work/said" | sed 's/^/    /'; failures=$((failures + 1)) ;;
    esac
}
