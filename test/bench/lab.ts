// The hosts and programs of one case. Each case has a new lab, so that its figures do not depend on
// earlier cases.
import { addSite, OLD_SITE, SITE, type Site, up } from "./hosts.ts";
import { BACKEND_UID, type Mesh, startMesh } from "./mesh.ts";
import { BACKEND_PORT, makeCertificates, startBackend } from "./peers.ts";
import type { Contender } from "./turns.ts";

export class Lab {
  /** The measured mesh, and then that of the older executable, if there is one. */
  readonly meshes: readonly [Mesh, ...Mesh[]];
  readonly #started = new Map<string, unknown>();

  private constructor(meshes: Lab["meshes"]) {
    this.meshes = meshes;
  }

  /** Takes the paths of executables. Removes the previous lab. */
  static async up(meshctl: string, old: string | undefined): Promise<Lab> {
    up();
    makeCertificates();
    const mesh = await startSite(meshctl, SITE);
    return new Lab(old === undefined ? [mesh] : [mesh, await startSite(old, OLD_SITE)]);
  }

  /** Calls `start` the first time that `name` is used, and returns its result each time. */
  once<T>(name: string, start: () => T): T {
    if (!this.#started.has(name)) this.#started.set(name, start());
    return this.#started.get(name) as T;
  }
}

function startSite(meshctl: string, site: Site): Promise<Mesh> {
  addSite(site);
  startBackend(site.a, undefined);
  startBackend(site.b, BACKEND_UID);
  return startMesh(meshctl, site);
}

/** The route to nginx through both agents. */
export const agentsOf = ({ site, backend, agents }: Mesh): Contender => ({
  name: site === SITE ? "Ironmesh" : "old",
  site,
  address: backend,
  port: BACKEND_PORT,
  pids: [agents.a, agents.b],
});
