//! Tests of CLI input: values are stored as they were typed, and files in other encodings or with
//! other line endings are accepted.

use peerage_api::Exit;
use peerage_cli::Terminal;
use serde_json::json;

use super::agent::Agent;

#[tokio::test]
async fn a_value_is_set_as_it_was_typed() {
    let agent = Agent::start_with_cluster().await;
    for typed in [
        "1.10",
        "7e10",
        "123456789012345678901234567890",
        "-0",
        "1e400",
        "0x10",
        "NaN",
        "1_000",
        "+1",
        "007",
        "1.5",
        "18446744073709551615",
        "[::]:4747",
        "{{name}}",
    ] {
        let output = agent.run_cli(&format!("settings set a x={typed}")).await;
        assert_eq!(output.exit, Exit::Done, "{output:?}");
        assert_eq!(agent.run_cli("settings get a x").await.out, format!("{typed}\n"));
        assert!(agent.run_cli("settings get a").await.out.ends_with(&format!("  {typed}\n")));
    }
    assert_eq!(agent.run_cli("settings get a x --json").await.out, "\"{{name}}\"\n");
    for wrong in ["settings set a x={\"vers\":4,}", "settings set a x=[\"a\",1.10]"] {
        assert_eq!(agent.run_cli(wrong).await.exit, Exit::Usage, "{wrong}");
    }
}

#[tokio::test]
async fn file_and_stdin_values_are_stored_verbatim() {
    let agent = Agent::start_with_cluster().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("text");
    let text = "\u{feff}# first\r\n1.10\n";
    std::fs::write(&file, text).unwrap();
    let by_file = agent.run_cli(&format!("settings set a x=@{}", file.display())).await;
    assert_eq!(by_file.exit, Exit::Done, "{by_file:?}");
    let by_stdin = agent.run_cli_with_input("settings set a y=-", text, Terminal::default()).await;
    assert_eq!(by_stdin.exit, Exit::Done, "{by_stdin:?}");
    let shown = agent.run_cli("settings get a --json").await.json();
    assert_eq!(shown["fields"], json!({"x": text, "y": text}));

    let missing = agent.run_cli("settings set a x=@/no/such/file").await;
    assert_eq!(missing.exit, Exit::Usage);
    assert!(missing.err.contains("/no/such/file"), "{missing:?}");
    assert_eq!(agent.run_cli("settings set a x=- y=-").await.exit, Exit::Usage);
}

#[tokio::test]
async fn apply_accepts_files_with_comments_bom_or_utf16() {
    let agent = Agent::start_with_cluster().await;
    let text = "\u{feff}# mine\r\n[{\"path\": \"dns\",\r\n # the name\r\n\"fields\": {\"x\": \"# 1\"}}]\r\n";
    let output = agent.run_cli_with_input("settings apply -f -", text, Terminal::default()).await;
    assert_eq!(
        (output.exit, output.err.as_str()),
        (Exit::Done, "dns: changed\n1 document changed, 0 unchanged\n")
    );
    assert_eq!(agent.run_cli("settings get dns x").await.out, "# 1\n");

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("all.json");
    let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(&file, wide).unwrap();
    let apply = format!("settings apply -f {}", file.display());
    assert_eq!(agent.run_cli(&apply).await.err, "nothing to change: 1 document is up to date\n");

    for (number, words) in [
        ("0.10000000000000000001", "at [0].fields.x would become 0.1"),
        ("1e400", "at [0].fields.x is too large"),
    ] {
        std::fs::write(&file, format!(r#"[{{"path": "dns", "fields": {{"x": {number}}}}}]"#))
            .unwrap();
        let output = agent.run_cli(&apply).await;
        assert_eq!(output.exit, Exit::Usage, "{output:?}");
        assert!(output.err.contains(words) && output.err.contains("all.json"), "{output:?}");
    }
    std::fs::write(&file, "# one\n[{\n}]").unwrap();
    assert!(agent.run_cli(&apply).await.err.contains("line 3"), "the lines keep their numbers");
}
