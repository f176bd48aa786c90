// Tests the remedies that `meshctl check` prints. Each fault is injected on a machine, only the
// printed commands are run, and check must then find no problem.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import type { Finding } from "#cli/host/finding.ts";
import { eventually, Hosts } from "#test/support/hosts/hosts.ts";
import { canBoot, Machine } from "./support/machine.ts";
import { installServer, joinToken, shareRuntime } from "./support/mesh.ts";
import { FAULTS, type Fault } from "./support/remedies.ts";

setDefaultTimeout(900_000); // the first hook may build the base image
const isHere = canBoot("remedies of meshctl check");
/** A remedy may need follow-up steps, which the next finding names. */
const STEPS_MAX = 5;

let hosts: Hosts;
let a: Machine;
let c: Machine;

beforeAll(async () => {
  if (!isHere) return;
  hosts = await Hosts.up();
  [a, c] = (await Promise.all(
    (["a", "c"] as const).map((name) => Machine.boot(name, hosts.namespaceOf(name))),
  )) as [Machine, Machine];
  await installServer(c);
  shareRuntime(a, "root/meshctl", "dist/meshctl");
  await a.sh(`echo ${await joinToken(c, "a", [])} | /root/meshctl join - 2>&1`);
  await eventually(
    "meshctl check finds no problem",
    async () => (await problems()).length === 0,
    30_000,
  );
});
afterAll(async () => {
  if (hosts === undefined) return;
  for (const machine of [a, c]) await machine?.remove();
  await hosts.down();
});

async function problems(): Promise<readonly Finding[]> {
  const { stdout } = await a.exec("meshctl", "check", "-o", "json");
  const { findings } = JSON.parse(stdout) as { readonly findings: readonly Finding[] };
  // Ignores findings that depend on the test machine: its memory, its limits on open files and locked
  // memory, its read-only clock and its missing resolver.
  const isOurs = ({ group, check, message }: Finding): boolean =>
    group !== "host" &&
    !["daemon", "external-name"].includes(check) &&
    !message.startsWith("cannot lock");
  return findings.filter((one) => one.level !== "ok" && isOurs(one));
}

/**
 * Runs a remedy as a user would: join gets a token, and operator commands run on the machine with
 * the operator's login.
 */
async function carryOut({ message: found, hint: next = "" }: Finding): Promise<void> {
  const command = next.split(" # ")[0] ?? "";
  console.log(`${found}\n  ${command}`);
  if (command.startsWith("meshctl join -"))
    await a.sh(`echo ${await joinToken(c, "a", [])} | ${command} 2>&1`);
  else if (command.startsWith("meshctl host grant")) await c.sh(command);
  else await a.sh(command);
}

const nameOf = ({ group, check }: Finding): string => `${group}/${check}`;

async function expectRemedyWorks(check: string, fault: Fault): Promise<void> {
  if ("here" in fault) await a.sh(fault.here);
  else await c.sh(fault.operator);
  await eventually(
    check,
    async () => (await problems()).some((one) => nameOf(one) === check),
    20_000,
  );
  for (let step = 0; step < STEPS_MAX; step++) {
    const [first] = await problems();
    if (first === undefined) return;
    await carryOut(first);
    const isLeft = async (): Promise<boolean> =>
      (await problems()).some(({ message: found }) => found === first.message);
    await eventually(`"${first.hint}" fixes the problem`, async () => !(await isLeft()), 30_000);
  }
  expect(await problems()).toEqual([]);
}

for (const [check, faults] of Object.entries(FAULTS))
  for (const [i, fault] of faults.entries())
    test.skipIf(!isHere)(`check's remedy fixes ${check} (${i + 1})`, () =>
      expectRemedyWorks(check, fault),
    );
