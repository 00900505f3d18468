#!/bin/bash
# Stands in for a program that changes a storage, under that program's name, and kills the calling worker at the
# step whose number is in /run/step. A step ends after each change, and before one if the worker has written to its
# state directory since the last.
program=$(PATH=/usr/sbin:/usr/bin:/sbin:/bin command -v "${0##*/}")
changes=' (lv(create|extend|remove|rename)|create|clone|destroy|set|snapshot|rollback|rename|resize|rm|purge|add'
changes+='|import-diff|append|put|setomapval|rmomapkey) '
if [ ! -e /run/step ] || [[ ! " ${0##*/} ${*:1:3} " =~ $changes ]] || ! grep -qa @vm-worker /proc/$PPID/cmdline; then
    exec "$program" "$@"
fi

# The worker takes the snapshots of several RBD images at once, so the count needs a lock.
end_step() {
    flock 9
    echo "$*" >&9
    [ "$(wc -l </run/steps)" != "$(cat /run/step 2>/dev/null)" ] || { rm /run/step; kill -KILL $PPID; exit 1; }
} 9>>/run/steps
state=$(stat -c %y /var/lib/peerage-vms)
[ "$state" = "$(cat /run/step-state 2>/dev/null)" ] || end_step before "${0##*/}" "${@:1:4}"
echo "$state" >/run/step-state
"$program" "$@"
code=$?
end_step after "${0##*/}" "${@:1:4}"
exit $code
