//! Adds the likely cause to the error of a mount.

/// For each message of mount.nfs(8), mount.cifs(8) or mount.ceph(8), what to do.
const REMEDIES: [(&[&str], &str); 6] = [
    (&["mount error(13)"], "the server refuses the user or the password: set the right ones"),
    (
        &["access denied by server"],
        "the server does not export this path to this node: check its /etc/exports",
    ),
    (
        &["No such file or directory", "mount error(2)", "mount error 2"],
        "check that the server has this export, share or subdirectory",
    ),
    (
        &["protocol is not supported"],
        "check that the server runs, and that it offers this NFS version",
    ),
    (&["resolve"], "check the server's name"),
    (
        &[
            "Connection refused",
            "timed out",
            "No route to host",
            "unreachable",
            "error(11",
            "is laggy",
            "did not answer",
        ],
        "check that the server runs, and that this node can reach it",
    ),
];

/// Removes what `systemctl` prints when mount.nfs starts `rpc-statd`: `Created symlink A → B.`
pub(super) fn without_systemctl_output(output: &str) -> String {
    let mut words = output.split_whitespace().peekable();
    let mut kept = Vec::new();
    while let Some(word) = words.next() {
        match word == "Created" && words.peek() == Some(&"symlink") {
            true => drop(words.nth(3)),
            false => kept.push(word),
        }
    }
    kept.join(" ")
}

pub(super) fn with_remedy(message: String) -> String {
    let remedy = REMEDIES.iter().find(|(texts, _)| texts.iter().any(|text| message.contains(text)));
    match remedy {
        Some((_, remedy)) => format!("{message}; {remedy}"),
        None => message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn noise_is_removed_and_the_remedy_added() {
        let output = "Created symlink /run/a.wants/b → /lib/b. mount.nfs: Connection refused";
        let message = with_remedy(without_systemctl_output(output));
        assert!(message.starts_with("mount.nfs: Connection refused; check that the server runs"));
        assert!(with_remedy("mount error(13): Permission denied".into()).contains("password"));
        assert_eq!(with_remedy("other".into()), "other");
    }
}
