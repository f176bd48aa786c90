import { expect, test } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { err, ok } from "#agent/base/result.ts";
import { type ChoiceConfig, ServerChoice } from "#agent/control/state/server-choice.ts";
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
  const asked: string[] = [];
  const announcements = new Announcements({
    choice,
    session: { status: status as SessionStatus, moveTo: (urls) => choice.moveTo(urls) },
    trust: { trustDomain: "mesh.test", roots: [] },
    verifySigned: async ({ signature }) => (signature === "valid" ? ok("") : err("forged")),
    clock: { nowMs: () => nowMs, wallMs: () => nowMs },
    log: SILENT_LOG,
    updateRoots: async (url) => void asked.push(url),
  });
  const receive = async (signature: string, issuedAtMs = 1e9, from = "10.0.0.1") => {
    nowMs += 1;
    const payload = JSON.stringify({ announcedUrls: [NEW], caSha256: "", issuedAtMs });
    const reply = announcements.receive(
      JSON.stringify({ payload, signature, certificates: [] }),
      from,
      () => forwarded++,
    );
    await Bun.sleep(0);
    return reply;
  };
  expect(await receive("valid")).toBe("connected");
  status.state = "waiting";
  for (const text of ["", "null", '{"payload":"{}"}'])
    expect(announcements.receive(text, "10.0.0.1", () => forwarded++)).toBeUndefined();
  await receive("valid", 1);
  for (let i = 0; i < 50; i++) expect(await receive("forged", 1e9, "10.6.6.6")).toBe("other_root");
  expect(asked).toEqual(["https://10.6.6.6:1", "https://10.6.6.6:1"]);
  expect([choice.servers, forwarded]).toEqual([[OLD], 0]);
  await receive("valid");
  await receive("valid");
  expect([choice.servers, open().servers, forwarded]).toEqual([[NEW, OLD], [NEW, OLD], 1]);
});
