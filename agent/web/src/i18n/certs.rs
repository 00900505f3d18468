//! Messages for certificates, ACME accounts and plugins, and the internal CA.

texts! {
    /// Messages for certificates, ACME accounts and plugins, and the internal CA.
    Certs {
        count(usize):
            |count| if count == 1 { "1 certificate".to_owned() } else { format!("{count} certificates") },
            |count| format!("{count} 張憑證");
        certs: "Certificates", "憑證";
        cert: "Certificate", "憑證";
        accounts: "ACME Accounts", "ACME 帳號";
        plugins: "Challenge Plugins", "驗證外掛";
        ca: "Internal CA", "自有憑證機構";
        set_once:
            "Accounts and plugins are configured once and used by every node",
            "帳號與外掛只需設定一次，每個節點都能用來申請";
        name: "Name", "名稱";
        name_help: "The name used within peerage.", "在 peerage 中使用的名稱。";
        names: "Names", "網域與位址";
        state: "State", "狀態";
        node: "Node", "節點";
        kind: "Type", "類型";
        ends: "Expires", "到期";
        next_order: "Next order", "下次申請";
        served_by: "Served by", "部署節點";
        issuer: "Issuer", "簽發者";
        serial: "Serial number", "序號";
        files: "Files", "檔案";
        failures: "Failures", "失敗次數";
        imported: "imported", "已匯入";
        window: "in the CA's renewal window", "依憑證機構建議的時段";
        of_nodes(usize, usize):
            |done, all| format!("{done} of {all} nodes"),
            |done, all| format!("{all} 個節點中的 {done} 個");
        more(usize): |count| format!("And {count} more"), |count| format!("另有 {count} 個");

        expired: "expired", "已過期";
        failing: "failing", "申請失敗";
        undeployed: "issued, not deployed", "已簽發，未部署";
        unused: "issued, not in use", "已簽發，未使用";
        unused_how:
            "Turn on `web` to use it for the web UI, or set `folder` to write it to files for other programs.",
            "開啟 `web` 以用於網頁介面，或設定 `folder` 寫成檔案供其他程式使用。";
        replace_credentials: "Replace credentials", "更換認證資料";
        due: "due for renewal", "待更新";
        waiting: "waiting", "等待中";
        ordering: "ordering", "申請中";
        deploying: "deploying", "部署中";
        deployed: "deployed", "已部署";
        valid: "valid", "有效";
        disabled: "disabled", "已停用";
        ends_soon: "about to expire", "將到期";
        not_issued: "not issued yet", "尚未簽發";
        cert_is(&str, &str):
            |name, state| format!("The certificate {name} is {state}"),
            |name, state| format!("憑證 {name} {state}");
        no_certs: "There are no certificates yet", "尚無憑證";
        no_certs_how:
            "Nodes obtain them with an ACME account and a plugin, or from the internal CA. \
             `peerage cert import` imports them from certbot, acme.sh and Proxmox VE.",
            "節點可透過帳號與外掛申請，或由自有憑證機構簽發。`peerage cert import` 可接手 certbot、acme.sh 與 Proxmox VE 的憑證。";
        filter: "Filter the certificates", "篩選憑證";
        none_fits: "No certificate matches the filter", "沒有符合篩選條件的憑證";
        previous: "Previous page", "上一頁";
        next: "Next page", "下一頁";

        steps: "Steps", "步驟";
        done: "done", "已完成";
        not_yet: "not yet", "尚未開始";
        step_key: "Generate the key", "產生金鑰";
        step_queued: "Queue the order", "排入申請佇列";
        step_permitted: "Check the CA's rate limits", "確認速率限制";
        step_ordered: "Create the order at the CA", "向憑證機構提出申請";
        step_challenged: "Fetch the challenges", "取得驗證挑戰";
        step_checked: "Publish them, and check from several nodes", "發布挑戰，並由多個節點預檢";
        step_validated: "Have the CA validate the names", "由憑證機構驗證名稱";
        step_issued: "Get the certificate", "取得憑證";
        step_deployed: "Deploy it", "部署憑證";
        orders(&str): |node| format!("ordered by {node}"), |node| format!("由 {node} 申請");
        own_key:
            "Each node has its own certificate, and its key never leaves it.",
            "每個節點各有一張憑證，金鑰不會離開該節點。";
        taken_over:
            "If the ordering node fails, another node continues at the same step.",
            "申請中的節點若離線，其他節點會從同一步驟接手。";
        pre_flight: "Pre-flight", "預檢";
        seen_from: "Checked from", "觀測節點";
        looked_at: "Target", "檢查對象";
        passes: "passes", "通過";
        fails: "fails", "未通過";

        order: "Try again now", "立即重試";
        renew: "Renew now", "立即更新";
        edit: "Edit…", "編輯…";
        remove: "Remove…", "移除…";
        remove_named(&str): |name| format!("Remove {name}"), |name| format!("移除 {name}");
        remove_means:
            "The certificate is no longer renewed. Its files are kept, and it is not revoked.",
            "此憑證將不再更新。檔案會保留，憑證不會被撤銷。";
        revoke: "Revoke…", "撤銷…";
        revoke_named(&str): |name| format!("Revoke {name}"), |name| format!("撤銷 {name}");
        revoke_means:
            "The CA revokes the certificate permanently. Unless it is disabled, a new one with a \
             new key is ordered, which counts against the rate limits.",
            "憑證機構將永久撤銷此憑證。除非已停用，否則會以新金鑰重新申請，並計入速率限制。";
        all_nodes: "All its nodes", "所有相關節點";
        reason: "Reason", "原因";
        unspecified: "Unspecified", "未指定";
        key_compromise: "Key compromise", "金鑰外洩";
        superseded: "Superseded", "已由其他憑證取代";
        cessation: "Cessation of operation", "不再使用這些名稱";

        first: "A certificate of this type needs another step first.", "此類型的憑證需要先完成另一個步驟。";
        more_fields: "Advanced", "進階";
        plan: "Plan", "計畫";
        nothing_sent: "nothing sent yet", "尚未送出";
        to_order(u64, u64):
            |orders, all| format!("Certificates to order: {orders} of {all}"),
            |orders, all| format!("{all} 張憑證中有 {orders} 張待申請");
        at_once: "Within the rate limits", "未超過頻率限制";
        cheaper: "Faster alternative", "更快的做法";
        limit: "Rate limit", "速率限制";
        limit_orders: "Orders per account", "帳號的申請次數";
        limit_domain: "New certificates per domain", "網域的新憑證";
        limit_set: "Certificates with the same names", "名稱相同的憑證";
        needed: "Needed", "需要";
        left: "Remaining", "剩餘";
        save: "Save", "儲存";
        save_and_order: "Save and order", "儲存並申請";

        no_accounts: "There are no accounts yet.", "尚無帳號。";
        add_account: "Register an account", "註冊帳號";
        shares:
            "All nodes share the account and its authorizations: once one has validated a name, \
             any node can get a certificate for it.",
            "所有節點共用此帳號及其授權：一個節點驗證名稱後，任何節點都能取得該名稱的憑證。";
        directory: "Directory", "目錄網址";
        url: "URL", "帳號網址";
        thumbprint: "Thumbprint", "金鑰指紋";
        contact: "Contact", "聯絡信箱";
        terms: "Terms", "服務條款";
        agree: "I agree to these terms of the CA", "我同意憑證機構的這份服務條款";
        agreed_by: "Agreed by", "同意者";
        binding: "External account binding, private CA", "外部帳號綁定、私有憑證機構";
        eab_kid: "EAB key id", "外部帳號識別碼";
        eab_key: "EAB key", "外部帳號金鑰";
        roots: "Root certificates of the CA's server (PEM)", "憑證機構伺服器的根憑證（PEM）";
        registering: "registering", "註冊中";
        rolling_over: "key rollover", "金鑰輪替中";
        deactivated: "deactivated", "已停用";
        update: "Save the contact", "儲存聯絡信箱";
        rollover: "Replace the key", "輪替金鑰";
        deactivate: "Deactivate…", "停用…";
        deactivate_named(&str): |name| format!("Deactivate {name}"), |name| format!("停用 {name}");
        deactivate_means:
            "The CA closes the account permanently. Its certificates stay valid, but are not \
             renewed.",
            "憑證機構將永久關閉此帳號。其憑證仍然有效，但不再更新。";
        remove_account_means: "The account is removed from all nodes. The CA is not notified.", "所有節點將移除此帳號，但不會通知憑證機構。";

        no_plugins: "There are no plugins yet", "尚無外掛";
        no_plugins_how:
            "A plugin proves to a CA that you control a domain, over HTTP or DNS.",
            "外掛透過 HTTP 或 DNS 向憑證機構證明網域所有權。";
        add_plugin: "Add a plugin", "新增外掛";
        remove_plugin_means: "The plugin and its secrets are removed from all nodes.", "所有節點將移除此外掛及其機密。";
        test: "Test without a CA", "測試（不經憑證機構）";
        test_with: "Test domain", "用於測試的網域";
        proves(&str, &str):
            |name, domain| format!("{name} can validate {domain}."),
            |name, domain| format!("{name} 能驗證 {domain}。");
        proves_not(&str, &str):
            |name, domain| format!("{name} cannot validate {domain}."),
            |name, domain| format!("{name} 無法驗證 {domain}。");

        no_ca: "The cluster has no internal CA yet", "資料中心尚無自有憑證機構";
        no_ca_how:
            "With an internal CA, a browser that trusts one root certificate opens the web UI of \
             every node without a warning. Every member holds the CA's key.",
            "建立後，瀏覽器只需信任一個檔案，開啟任何節點的頁面都不會出現警告。每個成員都持有其金鑰。";
        init: "Create CA", "建立憑證機構";
        permit: "Additional domains and networks", "其他網域與網路";
        permit_help:
            "`internal`, `localhost`, private networks and the current nodes are always permitted.",
            "預設已可簽署 `internal`、`localhost`、私有網路與現有節點。";
        unconstrained: "Allow any name", "允許簽署任何名稱";
        unconstrained_means:
            "Any member can then impersonate any site to clients that trust the CA.",
            "如此一來，每個成員都能向信任者冒充任何網站。";
        root: "Root", "根憑證";
        new_root: "New root", "新根憑證";
        signs_for: "Permitted names", "可簽署";
        any_name: "any name", "任何名稱";
        behind: "Not yet deployed on", "尚未部署於";
        download: "Download root certificate", "下載根憑證";
        download_means:
            "Import it into each browser or system as a trusted authority.",
            "請將其匯入各瀏覽器或系統，設為受信任的憑證機構。";
        rotation: "Rotation", "輪替";
        rotate: "Create new root", "建立新根憑證";
        rotate_means:
            "A rotation creates a new root with a new key. Until you finish it, clients may trust \
             either the old root or the new one.",
            "輪替會以新金鑰建立新根憑證。完成之前，用戶端信任新舊任一根憑證皆可。";
        rotating: "The rotation of the CA is not finished", "憑證機構的輪替尚未完成";
        known_to(&str):
            |nodes| format!("Former members know the key of the CA: {nodes}"),
            |nodes| format!("已離開的節點仍知道憑證機構的金鑰：{nodes}");
        rotate_how:
            "Create a new root, install it on all clients, then finish the rotation.",
            "請建立新根憑證，交給所有用戶端，再完成輪替。";
        finish_how: "Install the new root on all clients, then finish the rotation.", "請將新根憑證交給所有用戶端，再完成輪替。";
        finish: "Finish the rotation", "完成輪替";
        finish_means:
            "Clients that trust only the old root, including this browser, will then reject all \
             nodes. Afterwards, remove the old root from all clients.",
            "只信任舊根憑證的用戶端（包括此瀏覽器）將拒絕所有節點。完成後，請從所有用戶端移除舊根憑證。";
        force: "Finish even though these nodes have no certificate from the new root", "即使下列節點尚無新根憑證簽發的憑證，仍要完成";
        exposed_ca:
            "Run `peerage ca rotate`, and then with `--finish`.",
            "請執行 `peerage ca rotate`，之後再加上 `--finish` 執行。";
        exposed_account(&str):
            |name| format!("Run `peerage acme account rollover {name}`."),
            |name| format!("請執行 `peerage acme account rollover {name}`。");
        custom: "Custom", "自訂";
        custom_directory: "Directory URL", "目錄網址";
        custom_directory_help: "The ACME directory of your own CA.", "您自己的憑證機構的 ACME 目錄。";
        contact_help: "The CA may send notices here.", "憑證機構可能會寄送通知到此信箱。";
        accept_terms: "This CA has terms of service. Read and accept them, then register again.", "此憑證機構有服務條款。請閱讀並同意後再次註冊。";
        used_by: "Used by", "使用對象";
        providers: "DNS providers", "DNS 服務商";
        needs_account: "An ACME certificate needs an account and a challenge plugin. Add them first.", "ACME 憑證需要帳號與驗證外掛，請先新增。";
        one_of_them: "One of them: ", "其中一張：";
        untrusted_ca: "This node does not trust the certificate of the CA's server. Paste its root certificate here.", "本節點不信任此憑證機構伺服器的憑證。請在此貼上其根憑證。";
    }
}
