//! A file that another domain uses outlasts the VM that shares it.

use std::fs;

use serde_json::json;

use crate::tests::fakes::host::TestHost;

#[test]
fn uefi_variables_stay_while_another_domain_has_them() {
    for removes_vm in [true, false] {
        let host = TestHost::new();
        let id = host.create("web", "windows", &["dir"]);
        let other = host.create("other", "windows", &["dir"]);
        let [variables, own] =
            ["web", "other"].map(|name| host.spec(name).platform.nvram.unwrap().path);
        let copied_xml = host.machine.save().domains[&other].xml.replace(&own, &variables);
        host.worker.hypervisor.define(&copied_xml).unwrap();

        let request = if removes_vm {
            json!({"remove": [id, "web"]})
        } else {
            json!({"change": [id, {"firmware": "bios"}]})
        };
        host.request(&request).unwrap();
        assert_eq!(fs::read_to_string(variables).unwrap(), "web");
    }
}
