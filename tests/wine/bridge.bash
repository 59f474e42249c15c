#!/usr/bin/env bash
# The Linux side of bridge.c: bridge.bash PORT WINDOWS_PID NAME ARGUMENT…
# The folder HOLDFAST_BRIDGES has a link for each NAME, and the Linux PID for each Windows PID.
set -u
exec 3<>"/dev/tcp/127.0.0.1/$1" || exit

if [[ $3 = kill ]]; then
    pid=$(<"$HOLDFAST_BRIDGES/$5.pid")
    kill "$4" "$pid" || exit
    # On a busy machine, threads run for some time before they notice.
    while [[ $4 = -STOP ]] && grep -qv ') [TZ] ' "/proc/$pid"/task/*/stat; do sleep 0.01; done
    echo 0 >&3
    exit
fi

arguments=()
for argument in "${@:4}"; do
    [[ $argument != C:\\* ]] || argument=$WINEPREFIX/drive_c$(tr '\134' / <<<"${argument#C:}")
    arguments+=("$argument")
done
"$HOLDFAST_BRIDGES/linux/$3" "${arguments[@]}" 3>&- &
server=$!
disown
echo "$server" >"$HOLDFAST_BRIDGES/$2.pid"
# A status above 128 is a timeout.
while read -r -t 0.2 -u 3 || (($? > 128)); do kill -0 "$server" 2>/dev/null || exit; done 2>/dev/null
kill -KILL "$server"
