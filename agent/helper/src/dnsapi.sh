# Calls the add or rm function of an acme.sh dnsapi provider script. The user supplies the acme.sh files.
# Arguments: SCRATCH-DIR LIBRARY PROVIDER add|rm FQDN VALUE. LIBRARY may be empty.
# shellcheck shell=sh
peerage_library=$2 peerage_provider=$3 peerage_verb=$4 peerage_fqdn=$5 peerage_value=$6
export HOME="$1" TMPDIR="$1" LE_WORKING_DIR="$1" HTTP_HEADER="$1/http.header" USER_AGENT=peerage
umask 077
cd "$1" || exit

# Fallbacks that are enough for a simple provider. The library overrides them.
_info() { printf '%s\n' "$*"; }
_err() { _info "$@"; return 1; }
for peerage_name in _debug _debug2 _debug3 _secure_debug _secure_debug2 _secure_debug3; do
    eval "$peerage_name() { :; }"
done

# Without arguments acme.sh defines its functions and prints its help.
set --
# shellcheck source=/dev/null
[ -z "$peerage_library" ] || . "$peerage_library" >/dev/null

# acme.sh saves credentials as shell code and evaluates it later. Ours come from the cluster settings,
# which must not be able to inject code, so stub out the functions that save and read them.
for peerage_name in accountconf accountconf_mutable domainconf _conf; do
    eval "_save$peerage_name() { :; }; _read$peerage_name() { :; }; _clear$peerage_name() { :; }"
done

# shellcheck source=/dev/null
. "$peerage_provider"
peerage_name=${peerage_provider##*/}
"${peerage_name%.sh}_$peerage_verb" "$peerage_fqdn" "$peerage_value"
