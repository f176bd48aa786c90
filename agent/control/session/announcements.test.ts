import { expect, test } from "bun:test";
import { SeededRandom } from "../../base/clock.ts";
import { SILENT_LOG } from "../../base/log.ts";
import { err, ok } from "../../base/result.ts";
import { type ChoiceConfig, ServerChoice } from "../state/server-choice.ts";
import { Announcements } from "./announcements.ts";
import type { SessionStatus } from "./server-session.ts";

const [OLD, NEW] = ["https://old:1", "https://new:1"];

test("only a signed and recent announcement moves a disconnected agent, also across a restart", async () => {
  let config: ChoiceConfig = { host: "a", servers: [OLD] };
  const open = () =>
    new ServerChoice(config, {
      random: new SeededRandom(1),
      onLearned: (learned, movedTo) => {
        config = { ...config, learned, movedTo };
      },
    });
  const [choice, status] = [open(), { state: "open" }];
  let [nowMs, forwarded] = [1e9, 0];
  const announcements = new Announcements({
    choice,
    session: { status: status as SessionStatus, moveTo: (urls) => choice.moveTo(urls) },
    trust: { trustDomain: "mesh.test", roots: [] },
    verifySigned: async ({ signature }) => (signature === "valid" ? ok("") : err("forged")),
    clock: { nowMs: () => nowMs, wallMs: () => nowMs },
    log: SILENT_LOG,
  });
  const receive = async (signature: string, issuedAtMs = 1e9, afterMs = 1_000) => {
    nowMs += afterMs;
    const payload = JSON.stringify({ announcedUrls: [NEW], caSha256: "", issuedAtMs });
    return announcements.receive(
      JSON.stringify({ payload, signature, certificates: [] }),
      () => forwarded++,
    );
  };
  expect(await receive("valid")).toBe("connected");
  status.state = "waiting";
  for (const text of ["", "null", '{"payload":"{}"}'])
    expect(announcements.receive(text, () => forwarded++)).toBeUndefined();
  await receive("valid", 1);
  expect(await receive("forged")).toBe("other_root");
  await receive("valid", 1e9, 0); // over the rate limit
  expect([choice.servers, forwarded]).toEqual([[OLD], 0]);
  await receive("valid");
  await receive("valid");
  expect([choice.servers, open().servers, forwarded]).toEqual([[NEW, OLD], [NEW, OLD], 1]);
});
