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
  Wall,
} from "../support/port-access.ts";

setDefaultTimeout(120_000);
const can = await canRun("the wall");

type Outcome = "served" | "refused";
type Promises = Readonly<Record<string, Readonly<Record<Caller, Outcome>>>>;

/** What brings host b to the moment of that column. In the table's order: each begins where the last one ended. */
const MOMENTS: Readonly<Record<string, (wall: Wall) => Promise<unknown>>> = {
  serving: (wall) => wall.mesh.untilServing("b"),
  "rules changing": (wall) => wall.mesh.untilServing("b"),
  "chains emptied": (wall) =>
    wall.rootOfB("iptables -t nat -F; ip6tables -t nat -F; nft flush ruleset"),
  "agent killed": (wall) => wall.mesh.kill("b"),
  booting: async (wall) => {
    expect((await wall.mesh.redirect("b", "remove")).code).toBe(0);
    expect((await wall.mesh.redirect("b", "apply")).code).toBe(0);
  },
  upgrading: async (wall) => {
    wall.mesh.startAgent("b");
    await wall.mesh.untilServing("b");
    await eventually("the client is served again", async () => {
      const [attempt] = wall.attemptsOf("client", "http");
      return attempt !== undefined && (await wall.try(attempt));
    });
  },
};

/** What goes on while callers try, where a moment is a change. */
const CHANGES: Readonly<Record<string, (wall: Wall) => Promise<unknown>>> = {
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
    const cell = body.find(([who]) => who?.startsWith(`${caller}:`))?.[column];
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
async function flawsOf(wall: Wall, promised: Readonly<Record<Caller, Outcome>>) {
  const isOpen = ({ caller, port }: Attempt): boolean =>
    port === "undeclared" || promised[caller] === "served";
  const tried: { readonly attempt: Attempt; readonly isAnswered: boolean }[] = [];
  await Promise.all(
    CALLER_KINDS.map(async (caller) => {
      for (const attempt of PORT_KINDS.flatMap((port) => wall.attemptsOf(caller, port)))
        tried.push({ attempt, isAnswered: await wall.try(attempt, isOpen(attempt)) });
    }),
  );
  const heard = new Set(await wall.heard());
  return tried.flatMap(({ attempt, isAnswered }) => {
    const title = `${attempt.caller} -> ${attempt.port} at ${attempt.to}`;
    if (heard.has(attempt.word) && !isOpen(attempt)) return [`reached the app: ${title}`];
    return isOpen(attempt) && !isAnswered ? [`no answer: ${title}`] : [];
  });
}

const promises = readPromises();

test("the table names every moment that can be tried, and no other", () => {
  expect(Object.keys(promises)).toEqual(Object.keys(MOMENTS));
});

const isFull = process.env["IRONMESH_TIER"] === "full";

for (const backend of isFull ? (["iptables", "nft"] as const) : (["iptables"] as const))
  describe.skipIf(!can)(`the wall by ${backend}`, () => {
    let wall: Wall;
    beforeAll(async () => {
      wall = await Wall.up(backend);
    });
    afterAll(() => wall?.down());

    for (const [moment, promised] of Object.entries(promises))
      test(`${moment}: each caller is served or refused as promised`, async () => {
        await MOMENTS[moment]?.(wall);
        let isChanging = CHANGES[moment] !== undefined;
        const changed = CHANGES[moment]?.(wall).finally(() => {
          isChanging = false;
        });
        while (isChanging) expect(await flawsOf(wall, promised)).toEqual([]);
        await changed;
        expect(await flawsOf(wall, promised)).toEqual([]);
      });
  });
