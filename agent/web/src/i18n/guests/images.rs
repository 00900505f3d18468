//! Messages for the Content page of a storage.

texts! {
    /// Messages for the Content page of a storage.
    Images {
        content: "Content", "內容";
        images: "Images", "映像檔";
        shared: "Shared by its nodes", "由其節點共用";
        not_shared: "Each node has its own content", "每個節點各有自己的內容";
        none: "This storage has no images yet.", "此儲存空間尚無映像檔。";
        no_storages: "No storage that you may use can hold images.", "您可使用的儲存空間都無法存放映像檔。";
        name: "Name", "名稱";
        format: "Format", "格式";
        size: "Size", "大小";
        disk_size: "Disk size", "磁碟大小";
        used_by: "Used by guests", "使用中的客體";
        age: "Age", "存放時間";
        unusable: "Unusable", "無法使用";
        upload: "Upload", "上傳";
        upload_title: "Upload a file", "上傳檔案";
        file: "File", "檔案";
        file_help:
            "An ISO, or a qcow2, raw, VMDK, VHD, VHDX or VDI disk, also compressed or in an archive. Keep this page open until the upload ends.",
            "ISO，或 qcow2、raw、VMDK、VHD、VHDX、VDI 磁碟，也可以是壓縮檔或封存檔。上傳結束前請勿關閉此頁面。";
        needs_script:
            "Uploading needs JavaScript. Use `peerage image add` instead.",
            "上傳需要 JavaScript，請改用 `peerage image add`。";
        verifying: "Verifying…", "驗證中…";
        cancelled: "The upload was cancelled.", "已取消上傳。";
        lost: "The connection was lost. Upload the file again.", "連線已中斷，請重新上傳檔案。";
        unreadable: "The file cannot be read. Choose it again.", "無法讀取檔案，請重新選擇。";
        download: "Download", "下載";
        download_title: "Download from URL", "從網址下載";
        url: "URL", "網址";
        url_help:
            "The node downloads it, so you can close this page.",
            "由節點下載，因此可以關閉此頁面。";
        catalog_title: "Download a cloud image", "下載雲端映像檔";
        catalog_help:
            "The node downloads the vendor's newest image, and verifies it. It replaces an older one that no VM depends on.",
            "節點會下載並驗證廠商最新的映像檔，並取代沒有虛擬機依賴的舊版本。";
        to_download(&str): |system| format!("{system} (download)"), |system| format!("{system}（下載）");
        system: "Operating system", "作業系統";
        replace: "Replace an image with the same name", "取代同名的映像檔";
        name_help:
            "Optional. The extension follows from the content.",
            "選填。副檔名由內容決定。";
        checksum: "Checksum", "總和檢查碼";
        checksum_help:
            "Optional. A SHA-256, a SHA-512, or the URL of a checksum file. A file that does not match is discarded.",
            "選填。SHA-256、SHA-512，或總和檢查碼檔案的網址。不符的檔案會被捨棄。";
        remove: "Remove", "移除";
        remove_title: "Remove image", "移除映像檔";
        remove_means:
            "The file is deleted permanently. VMs with a full copy of it are not affected.",
            "檔案會被永久刪除。擁有其完整複本的虛擬機不受影響。";
    }
}
