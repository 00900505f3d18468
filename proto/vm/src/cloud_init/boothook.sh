# cloud-init runs this at every boot, before its modules. The variables above come from the VM's settings.
# shellcheck shell=sh disable=SC2154
instances=$root/var/lib/cloud/instances
current=$instances/$instance_id
# The latest revision whose revoked keys are already removed.
revoked_until=-1

# cloud-init skips a module that has a semaphore file. Takes over those of the earlier instance $1, which had
# revision $2, except for the modules whose settings have changed since.
inherit_semaphores() {
    [ -e "$1/sem/config_ssh" ] && keeps_host_keys=true
    [ -e "$1/peerage-revoked" ] && [ "$2" -gt "$revoked_until" ] && revoked_until=$2
    [ "$2" -ge "$user_data_revision" ] || return 0
    for file in "$1"/sem/config_*; do
        case ${file##*/} in
        config_set_hostname) needed=$hostname_revision ;;
        config_ssh) needed=$ssh_keys_revision ;;
        config_users_groups | config_set_passwords) needed=$password_revision ;;
        *) needed=0 ;;
        esac
        if [ -f "$file" ] && [ "$2" -ge "$needed" ] && [ ! -e "$current/sem/${file##*/}" ]; then
            cp "$file" "$current/sem/"
        fi
    done
}

# An image or a template has only the instances of other VMs, so a first boot still gets new host keys.
resume_earlier_instances() {
    mkdir -p "$current/sem"
    for id in $vm_ids; do
        inherit_semaphores "$instances/$id" 0
        for earlier in "$instances/$id"-*; do
            if [ -d "$earlier" ] && [ "$earlier" != "$current" ]; then
                inherit_semaphores "$earlier" "${earlier##*-}"
            fi
        done
    done
}

# The runtime configuration lasts only for this boot, so no clone of this disk inherits it.
keep_host_keys() {
    for directory in "$root/run/cloud-init" "$root/var/run/cloud-init"; do
        if [ -d "$directory" ]; then
            printf '\nssh_deletekeys: false\n' >>"$directory/cloud.cfg"
            return
        fi
    done
}

list_homes() {
    printf '%s\n' "$root/root" "$root"/home/*
    cut -d: -f6 "$root/etc/passwd" 2>/dev/null | while read -r home; do printf '%s\n' "$root$home"; done
}

# Removes each key once, so that it can be added again inside the guest. An entry is REVISION:KEY.
# Rewrites each file in place, so that it keeps its owner and its security label.
remove_revoked_keys() {
    [ -n "$revoked_keys" ] || return 0
    list_homes | while read -r home; do
        file=$home/.ssh/authorized_keys
        [ -f "$file" ] && [ ! -L "$file" ] || continue
        for entry in $revoked_keys; do
            key=${entry#*:}
            if [ "${entry%%:*}" -gt "$revoked_until" ] && grep -qF -e "$key" "$file"; then
                others=$(grep -avF -e "$key" "$file")
                printf '%s\n' "$others" >"$file"
            fi
        done
    done
}

# The module that sets this option would also reset a password that was changed inside the guest.
set_ssh_passwords() {
    for file in "$root/etc/ssh/sshd_config" "$root"/etc/ssh/sshd_config.d/*cloud-init.conf; do
        if grep -qs '^PasswordAuthentication ' "$file"; then
            changed=$(sed "1,/^Match /s/^PasswordAuthentication .*/PasswordAuthentication $ssh_passwords/" "$file")
            printf '%s\n' "$changed" >"$file"
        fi
    done
}

# A clone has the accounts that cloud-init has made for its source. The modules then set the clone's own password.
remove_passwords_of_source() {
    accounts=$(sed -n 's/^# User rules for //p' "$root/etc/sudoers.d/90-cloud-init-users" 2>/dev/null)
    for account in $source_user $accounts; do
        remove_password "$account"
    done
}

# The modules set only the password of the current user. cloud-init keeps the user-data of each instance, and so the
# hashes that earlier settings had. A password that was set inside the guest has another hash, and stays.
remove_revoked_passwords() {
    [ -f "$current/user-data.txt" ] || return 0
    sed -n 's/^  "password": "\(\$[^"]*\)",*$/\1/p' "$instances"/*/user-data.txt | sort -u | while read -r hash; do
        grep -qF -e "$hash" "$current/user-data.txt" && continue
        for account in $(grep -hsF -e ":$hash:" "$root/etc/shadow" "$root/etc/master.passwd" | cut -d: -f1); do
            remove_password "$account"
        done
    done
}

remove_password() {
    usermod -p '*' "$1" 2>/dev/null || pw usermod "$1" -h - 2>/dev/null
}

# cloud-init gives a copy new host keys, but leaves it the machine ID of its source. Like systemd at a first boot,
# this takes the VM's UUID. journald names its directory after the ID.
renew_machine_id() {
    for other in "$instances"/*; do
        [ -e "$other/sem/config_ssh" ] || continue
        for file in "$root/etc/machine-id" "$root/var/lib/dbus/machine-id"; do
            if [ -f "$file" ] && [ ! -L "$file" ]; then
                echo "${vm_ids%% *}" | tr -d - >"$file"
            fi
        done
        systemctl --no-block try-restart systemd-journald.service 2>/dev/null
        return
    done
}

# cloud-init writes the network files for each new instance, before it runs this script. So the previous instance
# leaves a rule that turns this off for a later one with the same network ID. cloud-init renders its configuration
# with the meta-data since 22.4 (`read_conf` in util.py); before that, the rule has only comments.
keep_network_files() {
    rule=$root/etc/cloud/cloud.cfg.d/90-peerage-network.cfg
    if grep -qsF -e "$network_id" "$rule"; then
        : >"$current/peerage-dns"
    fi
    # These files do not rename a card, so cloud-init has to do that at each boot.
    for file in "$root"/etc/systemd/network/10-cloud-init-*.network; do
        if [ -e "$file" ]; then
            rm -f "$rule"
            return
        fi
    done
    [ -d "${rule%/*}" ] || return 0
    cat >"$rule" <<END
## template: jinja
# Written by peerage. Keeps the network files when other cloud-init settings change.
#{% if ds is defined and ds.meta_data.peerage_network == "$network_id" and v1.instance_id != "$instance_id" %}
#{{ "\nnetwork: {config: disabled}" }}
#{% endif %}
END
}

# On BSD, cloud-init does not create a user's primary group. Its key `groups` warns if the group exists.
add_primary_group() {
    case $(uname) in
    FreeBSD | DragonFly) grep -q "^$group:" /etc/group || pw groupadd "$group" ;;
    *BSD) grep -q "^$group:" /etc/group || groupadd "$group" ;;
    esac
}

# For ifupdown, cloud-init writes routes without their device, which fails for a gateway outside the subnets.
add_on_link_routes() {
    for gateway in $on_link_gateways; do
        case $gateway in *:*) family=-6 ;; *) family=-4 ;; esac
        ip "$family" route | grep -q ^default || ip "$family" route add default via "$gateway" dev "$card" onlink
    done
}

# For ifupdown, cloud-init drops the DNS servers with DHCP, and otherwise relies on resolvconf.
add_dns_servers() {
    file=$root/etc/resolv.conf marker='# from cloud-init'
    [ -n "$dns_servers" ] && [ ! -L "$file" ] || return 0
    # A DHCP client rewrites the file at each boot. Without one, later edits in the guest must stay.
    has_stanza "$card inet dhcp" || [ ! -e "$current/peerage-dns" ] || return 0
    others=$(sed "/^$marker\$/{N;d;}" "$file" 2>/dev/null)
    for server in $dns_servers; do
        printf '%s\nnameserver %s\n' "$marker" "$server"
    done >"$file"
    printf '%s\n' "$others" >>"$file"
    : >"$current/peerage-dns"
}

has_stanza() {
    grep -qs "^iface $1" "$root/etc/network/interfaces" "$root"/etc/network/interfaces.d/*cloud-init*
}

resume_earlier_instances
if [ ! -e "$current/sem/config_ssh" ]; then
    if [ "$keeps_host_keys" = true ]; then keep_host_keys; else renew_machine_id; fi
fi
if [ ! -e "$current/peerage-revoked" ]; then
    remove_revoked_keys
    if [ "$manages_password" = true ]; then
        remove_revoked_passwords
    fi
    if [ "$ssh_password_revision" -gt 0 ] && [ "$ssh_password_revision" -gt "$revoked_until" ]; then
        set_ssh_passwords
    fi
    if [ "$replaces_login" = true ] && [ "$revoked_until" -lt 0 ]; then
        remove_passwords_of_source
    fi
    keep_network_files
    : >"$current/peerage-revoked"
fi
if [ -n "$group" ] && [ ! -e "$current/sem/config_users_groups" ]; then
    add_primary_group
fi
if has_stanza "$card inet"; then
    add_on_link_routes
    add_dns_servers
fi
exit 0
