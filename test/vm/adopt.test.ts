// Tests adoption on VMs with PostgreSQL and Apache. Four commands lead from bare machines to a
// graph of mTLS edges: join, adopt --observe, adopt --apply, edges. In between, steps are
// sabotaged, and the dead-man's switch is tested with its systemd units and a real reboot.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import type { GraphView } from "#agent/api/session/edges.ts";
import { ADDRESS, eventually } from "#test/support/hosts/hosts.ts";
import { Company, type Outcome } from "./probes/company.ts";
import { imageOf } from "./probes/profile.ts";
import { programs } from "./probes/programs.ts";
import { canBoot, type Machine } from "./support/machine.ts";
import { installServer } from "./support/mesh.ts";

setDefaultTimeout(900_000); // the first hook may build the image
const isHere = canBoot("adopt");
const PROFILE = {
  name: "adopt",
  programs: programs("apache", "postgresql"),
  ways: ["ipv4" as const],
};
const HBA = "/etc/postgresql/*/main/pg_hba.conf";
const SUBNET = "10.79.1.0/24 dev eth0";

let company: Company;
let a: Machine;
let b: Machine;
let c: Machine;
let before: ReadonlyMap<string, Outcome>;

beforeAll(async () => {
  if (!isHere) return;
  company = await Company.up(PROFILE, imageOf(PROFILE));
  [a, b, c] = company.machines;
  before = await company.runProbes();
  await installServer(c);
  for (const machine of [a, b]) await company.join(machine, []);
  await company.observe();
});
afterAll(() => company?.down());

const rules = (): Promise<string> => b.sh("nft -s list ruleset; iptables-save || true");
const takesPostgres = async (): Promise<boolean> => /\b5432\b/.test(await rules());
const hasRules = async (): Promise<boolean> => (await rules()).includes("mesh endpoints");
const latestStep = async (): Promise<string> =>
  (await c.sh("meshctl adopt status")).split("\n")[1] ?? "";

/** Promotes the steps before PostgreSQL's, and resolves when that one is pending. */
async function adoptUntilPostgres() {
  const adopting = company.adopt("--stage-duration 10s");
  const isThere = async (): Promise<boolean> => {
    const status = await latestStep();
    if (/postgresql on b .* watching/.test(status)) return true;
    const id = /^(\S+) .* watching/m.exec(status)?.[1];
    if (id !== undefined) await c.exec("meshctl", "adopt", "promote", id);
    return false;
  };
  await eventually("PostgreSQL's step is applied", isThere, 120_000);
  expect(await takesPostgres()).toBe(true);
  return { adopting };
}

/** One minute is the documented limit, so IRONMESH_PATIENCE does not extend it. */
async function expectUndoneWithinAMinute(): Promise<void> {
  const untilMs = performance.now() + 60_000;
  const isUndone = async () =>
    !(await takesPostgres()) && /postgresql on b .* rolled_back/.test(await latestStep());
  while (!(await isUndone()) && performance.now() < untilMs) await Bun.sleep(500);
  expect(await isUndone()).toBe(true);
  expect(await c.sh("meshctl get workloads")).not.toContain("postgres");
}

test.skipIf(!isHere)("a step is rolled back when PostgreSQL rejects its clients", async () => {
  const { adopting } = await adoptUntilPostgres();
  await b.sh(`sed -i '1i host all all ${ADDRESS.a}/32 reject' ${HBA}; systemctl reload postgresql`);
  await expectUndoneWithinAMinute();
  expect((await adopting).log).toMatch(
    /authentication method 10 before, PostgreSQL error 28000 after/,
  );
  await b.sh(`sed -i 1d ${HBA}; systemctl reload postgresql`);
});

test.skipIf(!isHere)(
  "a step is rolled back with the route removed and the agent killed",
  async () => {
    const { adopting } = await adoptUntilPostgres();
    expect(await b.sh("systemctl is-active ironmesh-undo.service")).toBe("active");
    await b.sh(
      `systemctl kill -s STOP ironmesh-agent; ip route del ${SUBNET}; systemctl stop --no-block ironmesh-agent; systemctl kill -s KILL ironmesh-agent`,
    );
    await expectUndoneWithinAMinute();
    expect((await adopting).code).toBe(3);
    await b.sh(`ip route add ${SUBNET} src ${ADDRESS.b}; systemctl start ironmesh-agent`);
    await eventually(
      "b is reachable again",
      async () => (await c.exec("meshctl", "adopt", "--apply", "--dry-run")).code === 0,
    );
    expect(await takesPostgres()).toBe(false);
  },
);

test.skipIf(!isHere)(
  "a second run resumes, all programs respond as before, and edges use mTLS",
  async () => {
    expect(await company.adopt("--stage-duration 1s")).toMatchObject({ code: 0 });
    expect(await company.runProbes()).toEqual(new Map(before));
    await eventually(
      "the edges use mTLS",
      async () => {
        const { edges } = JSON.parse(await c.sh("meshctl edges -o json")) as GraphView;
        const locked = edges.filter(
          ({ source, mtls }) => source.includes("visitor") && mtls === "all",
        );
        return ["apache2", "postgresql"].every((name) =>
          locked.some((one) => one.destination.includes(name)),
        );
      },
      30_000,
    );
  },
);

test.skipIf(!isHere)(
  "a client that was never observed is denied, and explain names the policy",
  async () => {
    const call = `curl -s -m 5 -o /dev/null -w '%{http_code} %header{x-ironmesh-decision}' http://${ADDRESS.b}/`;
    const [code, decision] = (await a.sh(`setpriv --reuid=games --clear-groups ${call}`)).split(
      " ",
    );
    expect(code).toBe("403");
    expect(await c.sh(`meshctl explain ${decision}`)).toContain(
      "AuthorizationPolicy default/www-data",
    );
  },
);

test.skipIf(!isHere)("an unconfirmed redirect does not come back after a power cut", async () => {
  await b.sh("meshctl host redirect remove; meshctl host redirect apply --confirm-within 10m");
  expect([await hasRules(), await b.sh("systemctl is-active ironmesh-undo.service")]).toEqual([
    true,
    "active",
  ]);
  await b.cutPower();
  await b.start();
  await eventually("the agent reports the undo", async () =>
    (await b.exec("meshctl", "status", "--agent")).stdout.includes("was undone"),
  );
  expect(await hasRules()).toBe(false);
  await b.sh("meshctl host redirect apply --confirm-within 60s; meshctl host redirect confirm");
  await eventually("the watchdog exits", async () =>
    (await b.exec("systemctl", "is-active", "ironmesh-undo.service")).stdout.startsWith("inactive"),
  );
  expect(await hasRules()).toBe(true);
});
