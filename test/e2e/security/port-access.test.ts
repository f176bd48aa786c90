// Tests access to declared ports for every kind of client, kind of port and agent state, as the
// first table of docs/security.md promises. Undeclared ports always serve every client.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import {
  type Attempt,
  CALLER_KINDS,
  type Caller,
  EXTRA,
  PORT_KINDS,
  PortAccessLab,
} from "#test/e2e/support/port-access.ts";
import { withRepeats } from "#test/support/base/full-tier.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("the wall");

type Outcome = "served" | "refused";
type Promises = Readonly<Record<string, Readonly<Record<Caller, Outcome>>>>;

/**
 * Brings host b into the state of each table column. The order matters, because each starts from
 * the previous state.
 */
const MOMENTS: Readonly<Record<string, (lab: PortAccessLab) => Promise<unknown>>> = {
  serving: (lab) => lab.mesh.untilServing("b"),
  "rules changing": (lab) => lab.mesh.untilServing("b"),
  "chains emptied": (lab) =>
    lab.rootOfB("iptables -t nat -F; ip6tables -t nat -F; nft flush ruleset"),
  "agent killed": (lab) => lab.mesh.kill("b"),
  booting: async (lab) => {
    expect((await lab.mesh.redirect("b", "remove")).code).toBe(0);
    expect((await lab.mesh.redirect("b", "apply")).code).toBe(0);
  },
  upgrading: async (lab) => {
    lab.mesh.startAgent("b");
    await lab.mesh.untilServing("b");
    await eventually("the client is served again", async () => {
      const [attempt] = lab.attemptsOf("client", "http");
      return attempt !== undefined && (await lab.try(attempt));
    });
  },
};

/** For transitional states: the change that runs while the clients connect. */
const CHANGES: Readonly<Record<string, (lab: PortAccessLab) => Promise<unknown>>> = {
  "rules changing": async ({ mesh }) => {
    for (let i = 0; i < 2; i++) {
      await mesh.apply(EXTRA);
      await mesh.meshctl("delete", "workload", "extra", "--now", "--yes");
    }
  },
  upgrading: async ({ mesh }) =>
    expect(await mesh.upgrade("b")).toMatchObject({ code: 0, stderr: "" }),
};

/** Parses the first table of docs/security.md into column -> client -> outcome. */
function readPromises(): Promises {
  const text = readFileSync(new URL("../../../docs/security.md", import.meta.url), "utf8");
  const rows = text
    .slice(text.indexOf("| caller |"))
    .split("\n\n")[0]
    ?.split("\n")
    .map((line) =>
      line
        .split("|")
        .slice(1, -1)
        .map((cell) => cell.trim()),
    );
  const [head = [], , ...body] = rows ?? [];
  const outcomeOf = (caller: Caller, column: number): Outcome => {
    const cell = body.find(([label]) => label?.startsWith(`${caller}:`))?.[column];
    if (cell === "served" || cell === "refused") return cell;
    throw new Error(`docs/security.md: ${caller}, ${head[column]}: "${cell}" is no outcome`);
  };
  const columns = head.slice(1).map((moment, i) => {
    const outcomes = CALLER_KINDS.map((caller) => [caller, outcomeOf(caller, i + 1)] as const);
    return [moment, Object.fromEntries(outcomes) as Record<Caller, Outcome>] as const;
  });
  return Object.fromEntries(columns);
}

/**
 * All clients concurrently try every port at every address. Returns the attempts that wrongly
 * reached the app or wrongly got no reply.
 */
async function flawsOf(lab: PortAccessLab, promised: Readonly<Record<Caller, Outcome>>) {
  const isOpen = ({ caller, port }: Attempt): boolean =>
    port === "undeclared" || promised[caller] === "served";
  const tried: { readonly attempt: Attempt; readonly isServed: boolean }[] = [];
  await Promise.all(
    CALLER_KINDS.map(async (caller) => {
      for (const attempt of PORT_KINDS.flatMap((port) => lab.attemptsOf(caller, port)))
        tried.push({ attempt, isServed: await lab.try(attempt, isOpen(attempt)) });
    }),
  );
  const received = new Set(await lab.takeReceived());
  return tried.flatMap(({ attempt, isServed }) => {
    const title = `${attempt.caller} -> ${attempt.port} at ${attempt.to}`;
    if (received.has(attempt.marker) && !isOpen(attempt)) return [`reached the app: ${title}`];
    return isOpen(attempt) && !isServed ? [`no response: ${title}`] : [];
  });
}

const promises = readPromises();

test("the table in docs/security.md has exactly the tested states", () => {
  expect(Object.keys(promises)).toEqual(Object.keys(MOMENTS));
});

for (const backend of withRepeats("iptables", "nft"))
  describe.skipIf(!can)(`port access with the ${backend} redirect`, () => {
    let lab: PortAccessLab;
    beforeAll(async () => {
      lab = await PortAccessLab.up(backend);
    });
    afterAll(() => lab?.down());

    for (const [moment, promised] of Object.entries(promises))
      test(`${moment}: each client is served or rejected as documented`, async () => {
        await MOMENTS[moment]?.(lab);
        let isChanging = CHANGES[moment] !== undefined;
        const changed = CHANGES[moment]?.(lab).finally(() => {
          isChanging = false;
        });
        while (isChanging) expect(await flawsOf(lab, promised)).toEqual([]);
        await changed;
        expect(await flawsOf(lab, promised)).toEqual([]);
      });
  });
