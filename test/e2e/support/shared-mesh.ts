// One mesh with the default options, which the files of a job use in turn (test/runner/tiers.ts).
// Such a file may apply resources and start programs. It must not stop an agent or the server, or
// change a host's network, and it must expect counters that do not start at zero.
import { truncateSync, writeFileSync } from "node:fs";
import { parseAllDocuments } from "yaml";
import { afterLastFile } from "#test/support/base/after-last-file.ts";
import { Mesh } from "./mesh.ts";
import { RESOURCES } from "./resources.ts";

let shared: { readonly mesh: Mesh; readonly stopLaterPrograms: () => Promise<void> } | undefined;

const identify = (yaml: string) =>
  parseAllDocuments(yaml)
    .map((document) => document.toJS())
    .filter((resource) => resource !== null)
    .map((resource) => {
      const { name, namespace = "default" } = resource.metadata;
      return { resource, id: `${resource.kind} ${namespace}/${name}` };
    });

/** Removes the resources, the programs and the log lines of the previous file. */
async function reset(mesh: Mesh): Promise<void> {
  const own = new Set(identify(RESOURCES).map(({ id }) => id));
  const stored = identify(await mesh.meshctl("get", "all", "-o", "yaml"));
  const added = stored.filter(({ id }) => !own.has(id));
  if (added.length > 0) {
    const path = `${mesh.hosts.directory}/added.yaml`;
    writeFileSync(path, added.map(({ resource }) => JSON.stringify(resource)).join("\n---\n"));
    await mesh.meshctl("delete", "-f", path, "--now", "--yes");
  }
  await mesh.apply(RESOURCES);
  for (const log of ["agent-a", "agent-b"]) truncateSync(`${mesh.hosts.directory}/${log}.log`);
}

/** Call it in `beforeAll`. The mesh ends after the last file. */
export async function sharedMesh(): Promise<Mesh> {
  if (shared === undefined) {
    const mesh = await Mesh.up();
    afterLastFile(() => mesh.down());
    shared = { mesh, stopLaterPrograms: mesh.hosts.checkpoint() };
  } else {
    await shared.stopLaterPrograms();
    await reset(shared.mesh);
  }
  return shared.mesh;
}
