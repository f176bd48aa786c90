// For `outages` and `quiet`, the app `orders` reads a table through a pool. That makes a chain: the
// gateway, `orders` and PostgreSQL. These faults act on the chain, or slow something down.
import { typeOf } from "#agent/api/kinds.ts";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { enter } from "#test/support/hosts/hosts.ts";
import type { Inject } from "./faults.ts";
import type { Files } from "./files.ts";
import type { Mesh } from "./mesh.ts";
import { choose } from "./mutation.ts";
import { APPS, BATCH } from "./topology.ts";

const PSQL = ["psql", "-h", "postgres.default.mesh", "-U", "postgres"];

const POLICY = {
  ...typeOf("AuthorizationPolicy"),
  metadata: { name: "postgres-orders", namespace: "default" },
  spec: {
    selector: { matchLabels: { app: "postgres" } },
    rules: [{ from: [{ source: { principals: ["mesh.local/ns/default/sa/orders"] } }] }],
  },
};

export const withChain = (files: Files): Files => ({
  ...files,
  env: { ...files.env, READS_PRICES: "1" },
  documents: [...files.documents, POLICY],
});

const runSql = ({ machines, files }: Mesh, sql: string) =>
  runOrThrow([...enter(machines["app-2"].namespace, BATCH), ...PSQL, "-c", sql], {
    env: files.env,
  });

const slowDatabase: Inject = async (mesh, random) => {
  const seconds = choose(random, [0.3, 1.228]);
  await runSql(mesh, `update prices set seconds = ${seconds}`);
  return {
    description: `queries of orders take ${seconds} s`,
    places: ["postgres"],
    failsNoCall: true,
    undo: () => runSql(mesh, "update prices set seconds = default"),
  };
};

const tableLock: Inject = async (mesh) => {
  const sql = "begin; lock table prices; select pg_sleep(600)";
  const holder = mesh.spawn("app-2", "lock", BATCH, `${PSQL.join(" ")} -c '${sql}'`);
  // SIGINT makes psql cancel its query.
  return { description: "table lock", places: ["postgres"], undo: () => holder.stop("SIGINT") };
};

const slowApp: Inject = async (mesh, random) => {
  const { name, service, hosts } = choose(
    random,
    APPS.filter((app) => ["orders", "catalog", "reports"].includes(app.name)),
  );
  const toggle = async () => {
    for (const host of hosts) mesh.daemon(host, name).signal("SIGHUP");
  };
  await toggle();
  return { description: `slow ${name}`, places: [name, service], failsNoCall: true, undo: toggle };
};

const failingPath: Inject = async (mesh) => {
  const urls = "http://catalog.store.mesh/items/[1-30] http://catalog.store.mesh/export";
  const script = `sh -c 'while :; do curl -s ${urls} >/dev/null; sleep 0.5; done'`;
  const job = mesh.spawn("app-2", "export", BATCH, script);
  return {
    description: "one request in 31 to catalog is for a path that fails",
    places: ["catalog"],
    failsNoCall: true,
    undo: () => job.stop("SIGKILL"),
  };
};

export const CHAIN_FAULTS: readonly Inject[] = [slowDatabase, tableLock, slowApp, failingPath];
