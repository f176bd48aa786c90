// Gives a Debian machine the traits of the Red Hat family that Ansible depends on. dnf, rpm and sudo
// are the real programs. The kernel, systemd and Python remain Debian's, and there is no SELinux.
import { mkdirSync, writeFileSync } from "node:fs";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import type { ImageRecipe } from "./base-image.ts";
import type { Machine } from "./machine.ts";

export const WITH_DNF: ImageRecipe = {
  name: "dnf",
  suite: "bookworm",
  packages: ["dnf", "rpm", "sudo"],
  disabled: [],
};

/** The package has the machine's own nft, and declares what else the machine has. */
const specOf = (nft: string): string => `%global __os_install_post %{nil}
%global _build_id_links none
Name: nftables
Version: 1
Release: 1
Summary: nft
License: GPL-2.0-only
AutoReqProv: no
Provides: glibc = 2.34, iproute, /bin/sh
%description
%install
install -D ${nft} %{buildroot}/usr/sbin/nft
%files
/usr/sbin/nft
`;

/**
 * Removes apt and dpkg, and moves nft into a repository for dnf. Adds the user `admin`, with root's
 * SSH keys and with sudo. The machine must have the image WITH_DNF.
 */
export async function makeDnfHost(machine: Machine): Promise<void> {
  const top = machine.path("srv/rpm");
  mkdirSync(top);
  writeFileSync(`${top}/nft.spec`, specOf(machine.path("usr/sbin/nft")));
  await runOrThrow(["rpmbuild", "-bb", "--quiet", `--define=_topdir ${top}`, `${top}/nft.spec`]);
  await runOrThrow(["createrepo_c", `${top}/RPMS`]);
  machine.write(
    "etc/yum.repos.d/base.repo",
    "[base]\nname=base\nbaseurl=file:///srv/rpm/RPMS\ngpgcheck=0\n",
  );
  machine.write("etc/dnf/vars/releasever", "9\n");
  machine.write("etc/redhat-release", "AlmaLinux release 9.4\n");
  machine.write(
    "usr/lib/os-release",
    'NAME=AlmaLinux\nID=almalinux\nID_LIKE="rhel centos fedora"\nVERSION_ID=9.4\n',
  );
  machine.write(
    "etc/sudoers",
    "Defaults secure_path = /sbin:/bin:/usr/sbin:/usr/bin\n%wheel ALL=(ALL) NOPASSWD: ALL\n",
  );
  await machine.sh(`set -e
    rm -r /usr/sbin/nft /usr/bin/{apt,dpkg}* /usr/lib/python3/dist-packages/apt* /etc/debian_version /var/backups
    groupadd wheel; useradd -m -G wheel admin; cp -r /root/.ssh ~admin; chown -R admin ~admin`);
}
