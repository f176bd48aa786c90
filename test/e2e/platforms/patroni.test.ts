// Runs the examples of docs/tasks/databases.md with Patroni, PostgreSQL and PgBouncer, and a sample
// of the failures of `npm run bench:failover`.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { example, NODES, PatroniLab } from "#test/e2e/support/patroni.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";
import { lacksConsul } from "#test/support/server/consul.ts";

const can = (await canRun("Patroni")) && !lacksConsul();
const CLIENTS = { direct: "db-primary:5432" };
const NAMES = Object.keys(CLIENTS);
const TIMEOUT_MS = 300_000;
let lab: PatroniLab;

beforeAll(async () => {
  if (!can) return;
  lab = await PatroniLab.up();
  await lab.startClients(CLIENTS);
  await lab.untilWriting(NAMES);
}, TIMEOUT_MS);
afterAll(() => lab?.mesh.down());

/** A new endpoint or listener may need a moment. */
const untilOutput = (...args: Parameters<PatroniLab["sh"]>) =>
  eventually(args[2], () => lab.sh(...args).catch(() => undefined), 30_000);
const untilPoolWrites = () => untilOutput("a", "shop", example("-h db-pool"));

describe.skipIf(!can)("a database with Patroni", () => {
  test("the app writes to the primary and reads from a replica, and no host has a warning", async () => {
    await untilOutput("a", "shop", "psql -h db-replicas -c 'select 1'");
    expect(await lab.sh("a", "shop", example("create table orders"))).toMatch(
      /CREATE TABLE.* t\n/s,
    );
    // Patroni answers 503 until its next loop after a replica streams, and the next probe follows.
    for (const node of NODES) {
      const hasNoWarning = async () => {
        const { stdout } = await lab.admin(node, "status");
        return stdout.includes(" connected\n") && !stdout.includes("not ready");
      };
      await eventually(`${node} has no warning`, hasNoWarning, 15_000);
    }
  });

  test(
    "PgBouncer and the backups reach the database",
    async () => {
      await lab.mesh.apply(`${example("name: db-pool")}---\n${example("name: backup")}`);
      const home = lab.mesh.stateOf("pgbouncer");
      const login = `auth_type = trust\nauth_file = ${home}/users\nunix_socket_dir =\n`;
      writeFileSync(`${home}/users`, '"postgres" ""\n');
      writeFileSync(`${home}/pgbouncer.ini`, example("[pgbouncer]") + login);
      lab.spawn("b", "pgbouncer", `pgbouncer ${home}/pgbouncer.ini`, "pgbouncer");
      expect(await untilPoolWrites()).toBe("INSERT 0 1\n");
      const checks = "pg_verifybackup base; pg_restore --list shop.dump";
      expect(await lab.sh("b", "backup", example("pg_basebackup") + checks)).toContain("orders");
    },
    TIMEOUT_MS,
  );

  test(
    "reads use the primary only while no replica is ready",
    async () => {
      await lab.mesh.apply(example("name: db-reads"));
      const read = example("-h db-reads").trim();
      const untilReads = (result: string) =>
        eventually(
          `ten reads give ${result}`,
          async () =>
            (await lab.sh("a", "shop", `${read}\n`.repeat(10)).catch(String)) ===
            `${result}\n`.repeat(10),
          60_000,
        );
      await untilReads("t");
      const primary = await lab.untilHealthy();
      const repairs: (() => Promise<unknown>)[] = [];
      for (const replica of NODES.filter((node) => node !== primary)) {
        await untilReads("t");
        repairs.push(await lab.fail(replica, "kill"));
      }
      await untilReads("f");
      for (const repair of repairs) await repair();
      await untilReads("t");
      await lab.untilHealthy();
    },
    TIMEOUT_MS,
  );

  test("the policy denies root on loopback, and the page's alternatives work", async () => {
    await expect(lab.sh("d1", "root", "psql -h 127.0.0.1 -c 'select 1'")).rejects.toThrow(
      /closed the connection|reset/,
    );
    expect(await lab.sh("d1", "root", example("runuser"))).toMatch(/1 row.*1 row.*Leader/s);
  });

  test(
    "only a replica's host can be drained",
    async () => {
      const primary = await lab.untilHealthy();
      const { code, stderr } = await lab.mesh.operate("host", "drain", primary);
      expect([code, stderr]).toEqual([1, expect.stringContaining("db-primary")]);
      const replica = primary === "d1" ? "d2" : "d1";
      const drain = await lab.mesh.operate(
        "host",
        "drain",
        replica,
        "--delay",
        "1s",
        "--timeout",
        "3s",
      );
      expect(drain.code).toBe(5); // Patroni's own sessions stay open
      expect(await lab.mesh.meshctl("host", "list")).toContain("whole host");
      await lab.mesh.meshctl("host", "undrain", replica);
    },
    TIMEOUT_MS,
  );

  test(
    "sessions outlast upgrades of both agents",
    async () => {
      const [primary, before] = [await lab.untilWriting(NAMES), lab.changes.length];
      expect((await lab.admin(primary, "upgrade")).code).toBe(0);
      expect((await lab.mesh.upgrade("a")).code).toBe(0);
      await lab.sh("a", "shop", "psql -h db-primary -c 'insert into orders values (2)'");
      expect(lab.changes.slice(before)).toEqual([]);
    },
    TIMEOUT_MS,
  );

  test.each([
    ["partition", "up"],
    ["switchover", "down"],
    ["crash", "down"],
  ] as const)(
    "all sessions leave the former primary after a %s, while the server is %s",
    async (failure, server) => {
      if (server === "down") await lab.mesh.kill("server");
      const old = await lab.untilHealthy();
      const repair = await lab.fail(old, failure);
      const now = await lab.untilWriting(NAMES, old);
      await untilPoolWrites();
      await repair();
      expect(await lab.untilHealthy()).toBe(now);
      const sessions = "select count(*) from pg_stat_activity where application_name = 'direct'";
      expect(await lab.sh(old, "postgres", `psql -Atc "${sessions}"`)).toBe("0\n");
    },
    TIMEOUT_MS,
  );
});
