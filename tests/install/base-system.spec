# Stands in for the packages of a host with glibc 2.28 and systemd 239, because the rpm database of a Debian
# test host is empty. The test defines `libraries` as the Provides of the real glibc 2.28 and libgcc.
Name: base-system
Version: 1
Release: 1
Summary: What a minimal host provides
License: Apache-2.0
BuildArch: noarch
Provides: /bin/sh, coreutils, rtld(GNU_HASH), systemd = 239, %{libraries}

%description
What a minimal host provides.

%files
