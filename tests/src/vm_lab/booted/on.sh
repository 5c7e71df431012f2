#!/bin/bash
# Runs a bash script as root on a machine of the running lab in this folder: `on m1 SCRIPT`.
# shellcheck disable=SC2016 # the inner shell expands these
nsenter --net --target "$(cat "$(dirname "$0")/thread")" bash -ec \
    'exec 3<>"/dev/tcp/10.9.0.${0#m}/23"; printf "(%s\n) </dev/null; exit\n" "$*" >&3; cat <&3' "$@"
