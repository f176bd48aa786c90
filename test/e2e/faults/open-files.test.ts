// Tests agents whose limit of open files is far below their connection limit.

import { expect, test } from "bun:test";
import { readdirSync } from "node:fs";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { withRepeats } from "#test/support/base/full-tier.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const OPEN_FILES_MAX = 600;
/** Longer than the periods of the main thread's checks, which open files. */
const HOLD_MS = 12_000;

if (await canRun("the limit of open files"))
  test.each(withRepeats("Bun", "Deno"))(
    "under %s, an agent survives more connections than it can open",
    async (runtime) => {
      // An upgrade would fail at this limit: it also bounds the descriptors that one user has in
      // flight (unix(7), ETOOMANYREFS), and the agents of all running tests share a user.
      const mesh = await Mesh.up({
        underDeno: runtime === "Deno" ? ["a"] : [],
        async prepare(_, starting) {
          const command = starting.agentCommand("a");
          const meshctl = command.slice(0, command.indexOf("agent"));
          starting.useCommand("a", ["prlimit", `--nofile=${OPEN_FILES_MAX}`, ...meshctl]);
        },
      });
      try {
        const { pid } = await mesh.untilServing("a");
        const client = await mesh.remote("a", UID.client);
        const outside = await mesh.remote("c", UID.outside);
        const { vip4 } = await mesh.vipOf("raw.default.mesh");
        const echo = (): Promise<string> =>
          client.run((kit, host) => {
            const socket = kit.sockets.get("first") ?? kit.connect(9_000, host);
            kit.sockets.set("first", socket);
            socket.write("hello");
            return new Promise<string>((resolve) => {
              if (socket.destroyed) resolve("closed");
              for (const event of ["data", "error", "close"])
                socket.once(event, (value) => resolve(`${value}`));
            });
          }, vip4);
        expect(await echo()).toBe("hello");

        const targets = [
          [client, { host: vip4, port: 9_000 }],
          [outside, { host: ADDRESS.a, port: 15_008 }],
        ] as const;
        const held = targets.map(([remote, target]) =>
          remote.run(
            async (kit, to, length, holdMs) => {
              const all = Array.from({ length }, () => kit.connect(to).on("error", () => {}));
              await kit.sleep(holdMs);
              for (const socket of all) socket.destroy();
            },
            target,
            OPEN_FILES_MAX,
            HOLD_MS,
          ),
        );
        const openFiles = (): number => readdirSync(`/proc/${pid}/fd`).length;
        await eventually("the agent is near its limit", () => openFiles() > 0.7 * OPEN_FILES_MAX);
        await Promise.all(held);

        expect(await echo()).toBe("hello");
        await eventually("the connections have closed", () => openFiles() < OPEN_FILES_MAX / 2);
        expect((await mesh.curl("http://web/")).code).toBe("200");
        expect(mesh.log("agent-a")).not.toMatch(/too many open files/i);
      } finally {
        await mesh.down();
      }
    },
    300_000,
  );
