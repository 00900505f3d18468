# Calls one function of a provider's file from acme.sh's dnsapi. The files of acme.sh are the user's own.
# Arguments: SCRATCH-FOLDER LIBRARY PROVIDER add|rm FQDN VALUE. LIBRARY may be empty.
peerage_library=$2 peerage_provider=$3 peerage_verb=$4 peerage_fqdn=$5 peerage_value=$6
export HOME="$1" TMPDIR="$1" LE_WORKING_DIR="$1" HTTP_HEADER="$1/http.header" USER_AGENT=peerage
umask 077
cd "$1" || exit

# A simple provider needs only these. The library replaces them.
_info() { printf '%s\n' "$*"; }
_err() { _info "$@"; return 1; }
for peerage_name in _debug _debug2 _debug3 _secure_debug _secure_debug2 _secure_debug3; do
    eval "$peerage_name() { :; }"
done

# Without arguments acme.sh defines its functions and prints its help.
set --
[ -z "$peerage_library" ] || . "$peerage_library" >/dev/null

# acme.sh saves credentials as shell code and evaluates that later. Here they come from the settings,
# which must not bring code, so nothing is saved or read.
for peerage_name in accountconf accountconf_mutable domainconf _conf; do
    eval "_save$peerage_name() { :; }; _read$peerage_name() { :; }; _clear$peerage_name() { :; }"
done

. "$peerage_provider"
peerage_name=${peerage_provider##*/}
"${peerage_name%.sh}_$peerage_verb" "$peerage_fqdn" "$peerage_value"
