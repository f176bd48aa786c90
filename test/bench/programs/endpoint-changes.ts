// `bun endpoint-changes.ts TARGET` replaces endpoints from each SIGUSR2 to the next SIGHUP. It writes
// EDS files for the target `envoy`, and otherwise needs the operator's context in the environment.
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { chooseContext } from "#cli/client/contexts.ts";
import { ServerClient } from "#cli/client/server-client.ts";
import {
  CHANGES_PER_SECOND,
  CHANGING_SERVICES,
  endpointsOf,
  serviceEntry,
  writeEds,
} from "#test/bench/production/endpoints.ts";

const client = new ServerClient(chooseContext(process.env, process.env["IRONMESH_CONTEXT"]));
let isActive = false;
let changes = 0;

async function change(): Promise<void> {
  if (!isActive) return;
  const service = changes % CHANGING_SERVICES;
  const generation = 1 + Math.floor(changes++ / CHANGING_SERVICES);
  if (process.argv[2] === "envoy") writeEds(service, generation);
  else {
    const entry = serviceEntry(`pool${service}`, endpointsOf(service, generation));
    await client.v1.apply.$post({ json: { documents: [entry as ResourceDocument] }, query: {} });
  }
  console.log("changed");
}

process.on("SIGUSR2", () => {
  isActive = true;
});
process.on("SIGHUP", () => {
  isActive = false;
});
setInterval(() => void change(), 1_000 / CHANGES_PER_SECOND);
console.log("ready");
