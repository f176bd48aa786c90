// Tests the timer that resends netfilter messages without JavaScript.
import { expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { resolve } from "node:path";
import { isSkipped, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";

const from = (file: string): string => JSON.stringify(resolve(`agent/os/netlink/${file}`));

// The script never yields, like a thread that hangs. The timer recreates a table every 5 ms.
const SCRIPT = `
import { spawnSync } from "node:child_process";
import { CREATE, encode, message, text, transaction } from ${from("netfilter.ts")};
import { NetfilterStandby } from ${from("netfilter-timer.ts")};
import { NLM_F_REQUEST } from ${from("socket.ts")};
const create = transaction(message(10 << 8, NLM_F_REQUEST | CREATE, 1, encode([1, text("sent")])));
const wasSent = () => spawnSync("nft", ["delete table inet sent"]).status === 0;
const untilSent = (times) => { for (let seen = 0; seen < times; ) if (wasSent()) seen++; };
const untilSilent = () => { for (let silent = 0; silent < 25; ) silent = wasSent() ? 0 : silent + 1; };
const standby = new NetfilterStandby();
for (let round = 0; round < 2; round++) {
  standby.arm(create, 1, 5, 600_000);
  untilSent(3);
  standby.arm(create, 1, 5, 20);
  untilSilent();
}
console.log("ended");
`;

// Runs in its own network namespace, which only root may create.
test.skipIf(isSkipped("netfilter requests", NEEDS_PRIVILEGES))(
  "the messages repeat while the thread hangs, stop at the limit, and start again with arm()",
  () => {
    const args = ["-n", process.execPath, "-e", SCRIPT];
    const { stdout, stderr } = spawnSync("unshare", args, { encoding: "utf8", timeout: 50_000 });
    expect([stdout, stderr]).toEqual(["ended\n", ""]);
  },
  60_000,
);
