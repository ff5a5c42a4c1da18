#!/bin/bash
# What docs/operations/production.md needs of systemctl, for a machine that is the working folder.
set -eu
unit=${*: -1}
file=etc/systemd/system/${unit/@*/@}.service
setting() { sed -n "s/^$1=//p" "$file" | sed "s/%i/${unit#*@}/"; }

case $1 in
enable)
    set -a
    . "$(setting EnvironmentFile)"
    folder=$(setting WorkingDirectory)
    setsid env --chdir="${folder:-.}" $(setting ExecStart) > "$unit.log" 2>&1 < /dev/null &
    echo $! > "$unit.pid"
    ;;
kill) kill -s "${2#--signal=}" -- "-$(cat "$unit.pid")" ;;
*) exit 2 ;;
esac
