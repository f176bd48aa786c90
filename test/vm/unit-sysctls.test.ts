// Tests which sysctls the units that apply the redirect may write. A guard of iptables rules needs
// `tcp_early_demux` off, and test/netns/shared-source-port.test.ts shows that each apply sets it.

import { expect, onTestFinished, test } from "bun:test";
import { readFileSync } from "node:fs";
import { Hosts } from "#test/support/hosts/hosts.ts";
import { canBoot, Machine } from "./support/machine.ts";

const TIMEOUT_MS = 900_000; // it may build the base image
const SYSCTLS = ["tcp_early_demux", "tcp_syncookies"].map((name) => `/proc/sys/net/ipv4/${name}`);
const writeAll = (value: number): string =>
  SYSCTLS.map((path) => `echo ${value} >${path}`).join("; ");
/** Replaces a unit's command, and keeps its sandbox. */
const DROP_IN = `[Unit]
ConditionPathExists=
[Service]
Type=oneshot
Restart=no
ExecStart=
ExecStart=-/bin/sh -c '${writeAll(0)}'
`;

test.skipIf(!canBoot("the units' sysctls"))(
  "each unit that applies the redirect can turn off early demultiplexing, but not SYN cookies",
  async () => {
    const hosts = await Hosts.up();
    let machine: Machine | undefined;
    onTestFinished(async () => {
      await machine?.remove();
      await hosts.down();
    });
    machine = await Machine.boot("a", hosts.namespaceOf("a"));
    await machine.sh("useradd -rU ironmesh");
    for (const name of ["redirect", "undo", "agent"]) {
      const unit = `ironmesh-${name}.service`;
      machine.write(`etc/systemd/system/${unit}`, readFileSync(`systemd/${unit}`, "utf8"));
      machine.write(`etc/systemd/system/${unit}.d/test.conf`, DROP_IN);
      const values = await machine.sh(
        `${writeAll(1)}; systemctl daemon-reload; systemctl start ${unit}; cat ${SYSCTLS.join(" ")}`,
      );
      expect([unit, values]).toEqual([unit, "0\n1"]);
    }
  },
  TIMEOUT_MS,
);
