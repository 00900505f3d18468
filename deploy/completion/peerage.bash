# bash completion for peerage. The binary generates the candidates at run time.
source <(COMPLETE=bash peerage)
