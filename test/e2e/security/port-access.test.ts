// The wall around declared ports: every kind of caller, times every kind of port, times every moment of an agent's life, as the first
// table of docs/security.md promises. Undeclared ports answer everybody at every moment.
import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import { readFileSync } from "node:fs";
import { canRun, eventually } from "../../support/hosts/hosts.ts";
import {
  type Attempt,
  CALLER_KINDS,
  type Caller,
  EXTRA,
  PORT_KINDS,
  PortAccessLab,
} from "../support/port-access.ts";

setDefaultTimeout(120_000);
const can = await canRun("the wall");

type Outcome = "served" | "refused";
type Promises = Readonly<Record<string, Readonly<Record<Caller, Outcome>>>>;

/** What brings host b to the moment of that column. In the table's order: each begins where the last one ended. */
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

/** What goes on while callers try, where a moment is a change. */
const CHANGES: Readonly<Record<string, (lab: PortAccessLab) => Promise<unknown>>> = {
  "rules changing": async ({ mesh }) => {
    for (let i = 0; i < 2; i++) {
      await mesh.apply(EXTRA);
      await mesh.meshctl("delete", "workload", "extra");
    }
  },
  upgrading: async ({ mesh }) =>
    expect(await mesh.upgrade("b")).toMatchObject({ code: 0, stderr: "" }),
};

/** Column -> caller -> outcome, of the first table of docs/security.md. */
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

/** Callers try beside each other, each every port by every address. What came through that may not, and what did not that should. */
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
    return isOpen(attempt) && !isServed ? [`no answer: ${title}`] : [];
  });
}

const promises = readPromises();

test("the table names every moment that can be tried, and no other", () => {
  expect(Object.keys(promises)).toEqual(Object.keys(MOMENTS));
});

const isFull = process.env["IRONMESH_TIER"] === "full";

for (const backend of isFull ? (["iptables", "nft"] as const) : (["iptables"] as const))
  describe.skipIf(!can)(`the wall by ${backend}`, () => {
    let lab: PortAccessLab;
    beforeAll(async () => {
      lab = await PortAccessLab.up(backend);
    });
    afterAll(() => lab?.down());

    for (const [moment, promised] of Object.entries(promises))
      test(`${moment}: each caller is served or refused as promised`, async () => {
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
