//! Messages for resource usage, graphs and disks.

texts! {
    /// Messages for resource usage, graphs and disks.
    Resources {
        history: "History", "歷史記錄";
        range: "Time range", "時間範圍";
        hour: "Hour", "小時";
        day: "Day", "日";
        week: "Week", "週";
        year: "Year", "年";
        no_data: "No data", "沒有資料";
        partial: "The node does not respond, so these graphs show the hour before it was last heard.", "節點沒有回應，因此圖表顯示最後連線前的一小時。";
        unavailable: "The node does not respond.", "節點沒有回應。";
        usage: "Resource usage", "資源用量";
        cpu: "CPU", "CPU";
        io_wait: "IO wait", "IO 等待";
        memory: "Memory", "記憶體";
        arc: "ZFS ARC", "ZFS ARC";
        swap: "Swap", "置換空間";
        root_disk: "Root disk", "根磁碟";
        network: "Network", "網路";
        disk_io: "Disk IO", "磁碟 IO";
        pressure: "Pressure", "資源壓力";
        used: "Used", "已用";
        total: "Total", "總量";
        received: "In", "接收";
        sent: "Out", "傳送";
        read: "Read", "讀取";
        write: "Write", "寫入";
        reclaimable: "reclaimable", "可回收";
        os: "Operating system", "作業系統";
        kernel: "Kernel", "核心";
        processor: "Processor", "處理器";
        measured: "Measured", "量測時間";
        disks: "Disks", "磁碟";
        alerts: "Alerts", "警示";
        acknowledge: "Acknowledge", "確認";
        acknowledged: "Acknowledged. It returns if it gets worse.", "已確認。情況惡化時會再次發出。";
        unacknowledge: "Undo", "取消確認";
        dismiss: "Dismiss", "解除";
        not_observed: "It stays until it is seen to be well, or you dismiss it.", "在觀察到恢復正常或您解除之前，此警示會一直保留。";
        file_systems: "File systems", "檔案系統";
        pools: "RAID arrays and ZFS pools", "RAID 陣列與 ZFS 集區";
        no_disks: "This host shows no physical disks.", "此主機沒有實體磁碟。";
        device: "Device", "裝置";
        model: "Model", "型號";
        size: "Size", "大小";
        temperature: "Temperature", "溫度";
        wear: "Wear", "耗損";
        health: "Health", "健康狀態";
        mount: "Mount point", "掛載點";
        inodes: "Inodes", "inode";
        healthy: "OK", "正常";
        warning: "Warning", "警告";
        failed: "Failed", "故障";
        unknown: "Unknown", "未知";
        asleep: "in standby", "待命中";
        virtual_disk: "Virtual", "虛擬";
        root_disks: "Root disks", "根磁碟";
        averages(&str): |step| format!("Averages of {step}"), |step| format!("每 {step}的平均值");
        load(f64, f64): |load, cpus| format!("Load {load:.2} on {cpus} CPUs"), |load, cpus| format!("負載 {load:.2}，共 {cpus} 個 CPU");
        stalled(f64): |percent| format!("IO pressure {percent:.0}%"), |percent| format!("IO 壓力 {percent:.0}%");
        graph(&str, &str): |title, peak| format!("Graph of {title}, peak {peak}"), |title, peak| format!("{title}圖表，最高 {peak}");
        thresholds: "Alert thresholds", "警示門檻";
        no_alert: "No alert", "不警示";
        threshold(f64, &str, f64): |above, time, clear| format!("Above {above}% for {time}, until it falls below {clear}%"), |above, time, clear| format!("超過 {above}% 達 {time}時警示，低於 {clear}% 時解除");
    }
}
