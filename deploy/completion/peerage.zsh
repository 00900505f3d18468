#compdef peerage
# zsh completion for peerage. The binary generates the candidates at run time.
source <(COMPLETE=zsh peerage)
_clap_dynamic_completer_peerage "$@"
