# Packs the files that deploy/package.sh has prepared. It defines tree, full_version and both texts.

# The rpm 4.11 of CentOS 7 reads gzip, but not zstd.
%global _binary_payload w6.gzdio
%global _build_id_links none
%global _build_name_fmt %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm
%global __os_install_post %{nil}
%global debug_package %{nil}

Name: rocketmq-timer-proxy
Version: %{full_version}
Release: 1
Summary: %{short_text}
License: Apache-2.0
Requires(pre): /usr/sbin/useradd

%description
%{long_text}

%install
cp -a %{tree}/. %{buildroot}
install -d %{buildroot}/var/lib/%{name}

%pre
getent passwd %{name} >/dev/null ||
    useradd --system --user-group --no-create-home --home-dir /var/lib/%{name} --shell /sbin/nologin %{name}

%post
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    systemctl try-restart %{name}.service
fi
if [ "$1" = 1 ]; then
    echo "Set ROCKETMQ_TIMER_PROXY_NAMESRV in /etc/default/%{name}, then: %{name} check && systemctl enable %{name} && systemctl start %{name}"
fi

%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    systemctl stop %{name}.service
    systemctl disable %{name}.service
fi

%postun
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
fi

%files
/usr/bin/%{name}
/usr/lib/systemd/system/%{name}.service
/usr/share/bash-completion/completions/%{name}
/usr/share/zsh/site-functions/_%{name}
/usr/share/%{name}
%doc /usr/share/doc/%{name}
%doc /usr/share/man/man1/%{name}.1.gz
%config(noreplace) /etc/default/%{name}
# Removed with the package only if it is empty, so held messages stay.
%dir %attr(0700, %{name}, %{name}) /var/lib/%{name}
