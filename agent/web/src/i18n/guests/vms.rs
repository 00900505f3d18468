//! Messages for creating, changing, cloning and removing VMs.

texts! {
    /// Messages for creating, changing, cloning and removing VMs.
    Vms {
        create_vm: "Create VM", "建立虛擬機";
        create: "Create", "建立";
        create_fact: "Enter a name, an image and a way to log in.", "請輸入名稱、映像檔與登入方式。";
        reviewed_first: "You review it before it is created.", "建立前可以先檢視。";
        plan: "The new guest", "新的客體";
        name: "Name", "名稱";
        name_help: "Letters, digits, hyphens and dots.", "可使用英文字母、數字、連字號與句點。";
        reload_node: "Reload choices", "重新載入選項";
        node_help(&str): |free| format!("{free} of memory is free."), |free| format!("可用記憶體 {free}。");
        no_node: "No node on which you may create guests is online.", "您可以建立客體的節點都不在線上。";
        image_help: "A disk image becomes the first disk. An ISO image goes into the CD drive.", "磁碟映像檔會成為第一個磁碟，ISO 映像檔則放入光碟機。";
        add_image: "Add an image:", "新增映像檔：";
        no_image: "None (an empty disk)", "無（空白磁碟）";
        no_images: "This node has no suitable image yet. Add one to a storage:", "此節點還沒有適用的映像檔。請新增至儲存空間：";
        no_storages: "This node has no active storage for disks. Add one with the content type `images`:", "此節點沒有可存放磁碟的儲存空間。請新增內容類型含 `images` 的儲存空間：";
        no_networks: "This node has no active network for guests.", "此節點沒有可供客體使用的網路。";
        no_usable_storages:
            "This node has no active storage for disks that you may use. Ask an administrator for one, and for the privilege `settings.use` on it.",
            "此節點沒有您可用來存放磁碟的儲存空間。請向管理員申請儲存空間及其 `settings.use` 權限。";
        no_usable_networks:
            "This node has no active network that you may use. Ask an administrator for one, and for the privilege `settings.use` on it.",
            "此節點沒有您可使用的網路。請向管理員申請網路及其 `settings.use` 權限。";
        not_listed(&str): |storage| format!("The images on {storage} could not be listed."), |storage| format!("無法列出 {storage} 上的映像檔。");
        at_most(&str): |most| format!("At most {most}."), |most| format!("上限為 {most}。");
        disk_size_help: "It can grow later, but not shrink.", "之後可以擴大，但無法縮小。";
        unit_of(&str): |field| format!("Unit ({field})"), |field| format!("單位（{field}）");
        defaults_suffice: "The defaults suit a first guest.", "第一個客體使用預設值即可。";
        processors: "Processors", "處理器";
        core_count(u32): |count| if count == 1 { "1 core".to_owned() } else { format!("{count} cores") }, |count| format!("{count} 個核心");
        number_help(u32): |most| format!("At most {most}."), |most| format!("上限為 {most}。");
        machine: "Machine", "機器類型";
        emulated: "emulated", "軟體模擬";
        disk: "Hard disk", "硬碟";
        storage: "Storage", "儲存空間";
        storage_of_image: "that of the image, or the emptiest", "映像檔所在處，或可用空間最多者";
        storage_of_first_disk: "that of the first disk", "與第一個磁碟相同";
        storage_of_source: "the same as the source", "與來源相同";
        linked: "Link the disk to the image", "將磁碟連結至映像檔";
        linked_help: "Faster and smaller than a copy, but the image cannot be removed.", "比複製更快、更省空間，但映像檔將無法移除。";
        linked_to: "Linked to", "連結至";
        detached: "Detached", "已卸離";
        cdrom: "CD drive", "光碟機";
        no_cd: "Empty", "未放入光碟";
        one_cd: "The image is already in the CD drive. Leave this empty.", "映像檔已放入光碟機，此欄請留空。";
        card: "Network device", "網路裝置";
        network: "Network", "網路";
        no_card: "No network device", "不使用網路裝置";
        mac: "MAC address", "MAC 位址";
        boot: "Boot order", "開機順序";
        boot_device(usize): |place| format!("Boot device {place}"), |place| format!("第 {place} 個開機裝置");
        onboot: "Start at boot", "主機開機時啟動";
        onboot_help: "The guest starts whenever its host boots.", "每當主機開機，客體就會啟動。";
        start: "Start after creation", "建立後啟動";
        protection: "Protection", "保護";
        protection_help: "The guest and its disks cannot be removed.", "客體及其磁碟都無法移除。";
        enter_number: "Enter a whole number.", "請輸入整數。";
        enter_tag: "Enter a number from 1 to 4094.", "請輸入 1 到 4094 的數字。";
        enter_value: "Fill in this field.", "請填寫此欄位。";
        enter_addresses: "Enter addresses such as `10.0.0.1`, separated by commas.", "請輸入位址，例如 `10.0.0.1`，並以逗號分隔。";

        cloud_init_fact: "A cloud image needs an SSH key or a password. You log in as its default user, such as debian, and not as root, once cloud-init has finished.", "雲端映像檔需要 SSH 金鑰或密碼。cloud-init 完成後，請以映像檔的預設使用者（例如 debian）登入，而非 root。";
        cloud_init_inherited: "The clone inherits the user, keys, password and gateway, but no fixed address.", "複本會沿用使用者、金鑰、密碼與閘道，但不沿用固定位址。";
        user: "User", "使用者";
        user_of_image: "that of the image", "映像檔的預設使用者";
        password: "Password", "密碼";
        password_again: "The password was not kept. Enter it again.", "密碼未保留，請重新輸入。";
        keep_password: "Keep the password that I entered", "沿用我剛才輸入的密碼";
        is_set: "Set", "已設定";
        ssh_keys: "SSH public keys", "SSH 公開金鑰";
        ssh_keys_help: "One on each line, as in `~/.ssh/id_ed25519.pub`, or as PuTTYgen saves a public key.", "每行一把，格式同 `~/.ssh/id_ed25519.pub`；也可貼上 PuTTYgen 儲存的公開金鑰。";
        private_key: "That was a private key, and it was discarded. Paste the file whose name ends in `.pub`, or the public key that PuTTYgen shows.", "這是私密金鑰，已捨棄。請貼上檔名結尾為 `.pub` 的檔案內容，或 PuTTYgen 顯示的公開金鑰。";
        ip: "IP address", "IP 位址";
        ip_help: "With its prefix length, such as `10.0.0.5/24`.", "請加上前綴長度，例如 `10.0.0.5/24`。";
        gateway: "Gateway", "閘道";
        dns: "DNS servers", "DNS 伺服器";
        dns_help: "With a fixed address, the default is the server of its subnet, or those of the node.", "使用固定位址時，預設為其子網路的伺服器，或節點所用的伺服器。";
        hostname: "Host name", "主機名稱";
        name_of_vm: "the guest's name", "客體名稱";
        user_data: "User data", "使用者資料";
        user_data_help: "Your own cloud-init file, instead of a user, keys and a password.", "自訂的 cloud-init 檔案，用來取代使用者、金鑰與密碼。";
        raw_user_data: "Raw user data", "原始使用者資料";
        raw_user_data_help: "The user data is for another program, such as Ignition, Talos or cloudbase-init, and is passed on unchecked.", "使用者資料是給 Ignition、Talos 或 cloudbase-init 等其他程式使用，不經檢查直接傳入。";
        cloud_init_change: "Changes take effect at the next start of the VM. The guest keeps its SSH host keys.", "變更會在虛擬機下次啟動時生效。客體會保留其 SSH 主機金鑰。";
        cloud_init_of_template: "Changes apply only to later clones.", "變更只會套用到之後建立的複本。";
        no_cloud_init: "The VM has no cloud-init disk.", "此虛擬機沒有 cloud-init 磁碟。";
        blank_keeps: "One is set. Leave this blank to keep it.", "目前已設定。留空即可保留。";
        clear_password: "Remove the password", "移除密碼";
        clear_user_data: "Remove the user data", "移除使用者資料";

        hardware: "Hardware", "硬體";
        options: "Options", "選項";
        pending: "Pending changes", "待生效的變更";
        pending_badge: "Pending", "待生效";
        pending_help: "They take effect once the guest is shut down and started.", "客體關機再啟動後才會生效。";
        may_be_pending: "What cannot change while the guest runs waits for its next start.", "執行中無法變更的項目，會在下次啟動時生效。";
        is_removed: "Removed", "移除";
        add_disk: "Add hard disk", "新增硬碟";
        add_cd: "Add CD drive", "新增光碟機";
        remove_cd_means: "The image stays on its storage.", "映像檔會留在儲存上。";
        drivers: "VirtIO drivers for Windows", "Windows 的 VirtIO 驅動程式";
        drivers_help: "The ISO goes into a second CD drive, and the disk and the network device \
            default to VirtIO. Load the driver from it in the installer.",
            "此 ISO 會放入第二個光碟機，硬碟與網路裝置預設使用 VirtIO。請在安裝程式中從該光碟載入驅動程式。";
        more_hardware: "More hardware", "更多硬體設定";
        upgrade: "Upgrade", "升級";
        upgrade_means: "From its next start, the VM has I/O threads, native I/O, free page \
            reporting and a generation ID, and Windows has Hyper-V's timers. Its disks and network \
            devices keep their places.",
            "下次啟動起，虛擬機會有 I/O 執行緒、原生 I/O、閒置分頁回報與世代 ID，Windows 還會有 Hyper-V 計時器。硬碟與網路裝置的位置不變。";
        add_card: "Add network device", "新增網路裝置";
        grow: "Grow", "擴大";
        new_size: "New size", "新的大小";
        grow_help(&str):
            |size| format!("It has {size} now. `+10G` adds to that. Afterwards, grow the partition in the guest."),
            |size| format!("目前為 {size}，輸入 `+10G` 表示增加的大小。之後請在客體內擴大分割區。");
        attach: "Attach", "連接";
        attach_means: "The VM gets this disk again, with its data.", "虛擬機將重新取得此磁碟及其資料。";
        delete_disk_means: "This deletes the disk and its data. It cannot be undone.", "這會刪除磁碟及其資料，且無法復原。";
        detach_disk_means:
            "If the running VM uses the disk, it is only detached. Remove it again to delete it.",
            "若執行中的虛擬機正在使用此磁碟，則只會卸離。再移除一次即可刪除。";
        remove_card_means: "The guest loses its connection through this device.", "客體將失去經由此裝置的連線。";
        no_device: "The guest no longer has this device.", "客體已沒有此裝置。";
        changed_meanwhile: "The guest has changed since you opened this page. Check it, and confirm again.", "開啟此頁面後客體已有變更。請檢查後再次確認。";
        accept_loss: "Delete this data. A disk that BitLocker has encrypted then needs its recovery key.", "刪除這些資料。以 BitLocker 加密的磁碟之後將需要修復金鑰。";
        force: "Discard the changes made with virsh, incus or lxc", "捨棄以 virsh、incus 或 lxc 所做的變更";
        template: "Template", "範本";
        to_template: "Convert to template", "轉換為範本";
        to_template_means: "A template cannot start, and can have linked clones. The VM must be stopped.", "範本無法啟動，但可以建立連結複本。虛擬機必須先關機。";
        to_vm: "Convert to VM", "轉換為虛擬機";
        to_vm_means: "It is a template now. This makes it a VM again, which can start.", "目前是範本，轉換後將恢復為可啟動的虛擬機。";
        unmanaged: "peerage does not manage this VM's hardware", "peerage 未管理此虛擬機的硬體";
        adopt_how(&str):
            |node| format!("To change, clone or remove it here, adopt it first. As root on {node}, run:"),
            |node| format!("若要在此變更、複製或移除，請先接管。請在 {node} 上以 root 執行：");

        clone: "Clone", "複製";
        mode: "Mode", "模式";
        mode_help: "A linked clone shares the data of its template, on the same storage. A full clone is a copy.", "連結複本與範本共用資料，且位於相同的儲存空間；完整複本則是獨立的副本。";
        linked_if_possible: "linked if possible", "盡可能使用連結";
        linked_clone: "Linked clone", "連結複本";
        full_clone: "Full clone", "完整複本";
        stop_first: "The guest is running. Shut it down first:", "客體正在執行，請先關機：";
        unprotect_first: "The guest is protected. Turn that off first:", "客體受到保護，請先關閉保護：";
        remove_means(&str, &str):
            |name, node| format!("This deletes {name} on {node}, with its permissions, its tags and these disks. It cannot be undone."),
            |name, node| format!("這會刪除 {node} 上的 {name}，以及其權限、標籤與下列磁碟，且無法復原。");
        type_name(&str): |name| format!("Type `{name}` to confirm."), |name| format!("請輸入 `{name}` 以確認。");
        wrong_name: "That is not the guest's name. Nothing was removed.", "這不是客體的名稱，未移除任何項目。";
        continues: "The task continues if you leave this page.", "離開此頁面後，工作仍會繼續。";
    }
}
