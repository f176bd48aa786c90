// SSH access to test machines, for Ansible.
import { cpSync, readFileSync } from "node:fs";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import type { Machine } from "./machine.ts";

const SSHD = "SetEnv PYTHONPATH=/root/.python\nCompression no\nCiphers aes128-gcm@openssh.com\n";

/** Creates the key pair `keyFile`, starts sshd on each machine, and authorizes the key for root. */
export async function enableSsh(machines: Iterable<Machine>, keyFile: string): Promise<void> {
  await runOrThrow(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", keyFile]);
  for (const machine of machines) {
    cpSync("test/ansible/python", machine.path("root/.python"), { recursive: true });
    machine.write("etc/ssh/sshd_config.d/test.conf", SSHD);
    await machine.sh(
      "install -d -m 700 /root/.ssh; ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key; systemctl unmask -q ssh; systemctl start ssh",
    );
    machine.write("root/.ssh/authorized_keys", readFileSync(`${keyFile}.pub`, "utf8"), 0o600);
  }
}
