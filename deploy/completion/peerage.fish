# fish completion for peerage. The binary generates the candidates at run time.
COMPLETE=fish peerage | source
