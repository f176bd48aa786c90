// `bun endpoint-changes.ts TARGET` replaces endpoints while the file TURN_FILE names TARGET. It writes
// EDS files for the target `envoy`, and otherwise needs the operator's context in the environment.
import { readFileSync } from "node:fs";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { chooseContext } from "#cli/client/contexts.ts";
import { ServerClient } from "#cli/client/server-client.ts";
import {
  CHANGES_PER_SECOND,
  CHANGING_SERVICES,
  endpointsOf,
  serviceEntry,
  TURN_FILE,
  writeEds,
} from "#test/bench/production/endpoints.ts";

const client = new ServerClient(chooseContext(process.env, process.env["IRONMESH_CONTEXT"]));
const target = process.argv[2];
let changes = 0;

async function change(): Promise<void> {
  if (readFileSync(TURN_FILE, "utf8") !== target) return;
  const service = changes % CHANGING_SERVICES;
  const generation = 1 + Math.floor(changes++ / CHANGING_SERVICES);
  if (target === "envoy") writeEds(service, generation);
  else {
    const entry = serviceEntry(`pool${service}`, endpointsOf(service, generation));
    await client.v1.apply.$post({ json: { documents: [entry as ResourceDocument] }, query: {} });
  }
  console.log("changed");
}

setInterval(() => void change(), 1_000 / CHANGES_PER_SECOND);
console.log("ready");
