// SSH access to test machines, for Ansible.
import { readFileSync } from "node:fs";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import type { Machine } from "./machine.ts";

/** Creates the key pair `keyFile`, starts sshd on each machine, and authorizes the key for root. */
export async function enableSsh(machines: Iterable<Machine>, keyFile: string): Promise<void> {
  await runOrThrow(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", keyFile]);
  for (const machine of machines) {
    await machine.sh(
      "install -d -m 700 /root/.ssh; ssh-keygen -A >/dev/null; systemctl unmask -q ssh; systemctl start ssh",
    );
    machine.write("root/.ssh/authorized_keys", readFileSync(`${keyFile}.pub`, "utf8"), 0o600);
  }
}
