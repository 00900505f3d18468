# Packages the files that deploy/build/release has built. It defines peerage_version and peerage_tree.

# The binary is stripped already, and may be for another processor than this machine's.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
# SHA-256, because a host in FIPS mode rejects MD5.
%global _binary_filedigest_algorithm 8
# Keep this machine's name and clock out of the package.
%global _buildhost localhost
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1
%global _rpmfilename %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm

Name: peerage
Version: %{peerage_version}
Release: 1
Summary: Makes a fleet of Linux hosts one Data Center without a master
# The others are those of xterm.js and noVNC.
License: Apache-2.0 AND MIT AND MPL-2.0 AND BSD-2-Clause
# rpmbuild adds the libraries and their symbol versions.
Requires: systemd >= 239
Recommends: wireguard-tools
Requires(post): coreutils, systemd
Requires(preun): systemd
Requires(postun): systemd

%description
Every host runs the same agent, and joins with one pasted token. The agents
detect failures by gossip and replicate the cluster's settings without a leader
or a quorum: any host can be lost, and an isolated host still reads and writes.

%install
cp -a "%{peerage_tree}/usr" "%{buildroot}"

%pre -f %{_sourcedir}/../debian/preinst

%post -f %{_sourcedir}/post

%preun -f %{_sourcedir}/preun

%postun -f %{_sourcedir}/postun

%files
# /etc/peerage and /var/lib/peerage are not listed, so an upgrade or a removal leaves them alone.
/usr/bin/peerage
/usr/lib/systemd/system/peerage*
/usr/lib/sysusers.d/peerage.conf
/usr/share/bash-completion/completions/peerage
/usr/share/fish/vendor_completions.d/peerage.fish
/usr/share/zsh/site-functions/_peerage
/usr/share/peerage
%dir /usr/share/doc/peerage
%doc /usr/share/doc/peerage/README.md
%doc /usr/share/doc/peerage/alerts.yml
%doc /usr/share/doc/peerage/grafana.json
%doc /usr/share/doc/peerage/prometheus.yml
%doc /usr/share/man/man1/peerage.1.gz
%license /usr/share/doc/peerage/copyright
