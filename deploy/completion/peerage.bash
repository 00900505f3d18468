# bash completion for peerage. The binary generates the candidates at run time.
# shellcheck source=/dev/null
source <(COMPLETE=bash peerage)
