#!/bin/sh
# peerage writes this hook. It checks the disks of peerage's VMs at each start, and sets their VLANs and firewalls.
binary=@BINARY@ state=@STATE@

xml=$(cat)
case $2 in
prepare | started) ;;
release) [ -e "$state/failover.used" ] || [ -e /run/peerage-firewall/loaded.json ] || exit 0 ;;
*) exit 0 ;;
esac
uuid=${xml#*<uuid>}
uuid=${uuid%%<*}

# Only peerage can get the lease of a VM with failover.
if [ "$2" = prepare ] && { [ ! -x "$binary" ] || [ ! -e "$state/$uuid.json" ]; }; then
    case $xml in *">$uuid</peerage:failover>"*) echo "it has failover, and another host may run it" >&2 && exit 1 ;; esac
fi
[ -e "$state/$uuid.json" ] || exit 0

if [ -x "$binary" ]; then
    printf %s "$xml" | "$binary" @vm-hook "$state" "$uuid" "$2"
elif [ "$2" != release ]; then
    # Without peerage a VM still starts, unless it would end up in the wrong VLAN, lose its
    # firewall, or take a device that nothing has checked.
    ! grep -q '^ *"enabled": true' "$state/$uuid.json" || { echo "its firewall needs $binary" >&2 && exit 1; }
    case $xml in *"'ua-device-"*) echo "its host devices need $binary" >&2 && exit 1 ;; esac
    case $xml in *"'ua-net"?-vlan*) echo "its VLAN tags need $binary" >&2 && exit 1 ;; esac
fi
