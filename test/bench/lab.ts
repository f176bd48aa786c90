// The hosts and programs of one case. Each case has a new lab, so that its figures do not depend on
// earlier cases. A lab starts each part on first use.
import { addSite, OLD_SITE, SITE, type Site, up } from "./hosts.ts";
import { BACKEND_UID, type Mesh, startMesh } from "./mesh.ts";
import { makeCertificates, type Peers, startBackend, startIperf, startPeers } from "./peers.ts";

/** The commit whose executable the targets in targets/ are relative to. */
export const BASELINE = "0065ae3c";

export class Lab {
  readonly mesh: Mesh;
  readonly #baseline: () => string;
  readonly #started = new Map<string, unknown>();

  private constructor(mesh: Mesh, baseline: () => string) {
    this.mesh = mesh;
    this.#baseline = baseline;
  }

  /** Removes the previous lab. `baseline` returns the path of the executable to compare with. */
  static async up(meshctl: string, baseline: () => string): Promise<Lab> {
    up();
    makeCertificates();
    return new Lab(await startSite(meshctl, SITE), baseline);
  }

  /** Calls `start` the first time that `name` is used, and returns its result each time. */
  once<T>(name: string, start: () => T): T {
    if (!this.#started.has(name)) this.#started.set(name, start());
    return this.#started.get(name) as T;
  }

  /** The baseline's mesh, on hosts of its own. */
  old(): Promise<Mesh> {
    return this.once("baseline", () => {
      addSite(OLD_SITE);
      return startSite(this.#baseline(), OLD_SITE);
    });
  }

  /** A second mesh of our executable. It takes the baseline's hosts, so a case uses only one of them. */
  secondMesh(): Promise<Mesh> {
    addSite(OLD_SITE);
    return startSite(this.mesh.executable, OLD_SITE);
  }

  async meshes(): Promise<readonly [ours: Mesh, baseline: Mesh]> {
    return [this.mesh, await this.old()];
  }

  peers(): Promise<Peers> {
    return this.once("peers", () => {
      startIperf();
      return startPeers();
    });
  }
}

export function startSite(
  meshctl: string,
  site: Site,
  serverOptions?: readonly string[],
): Promise<Mesh> {
  startBackend(site.a, undefined);
  startBackend(site.b, BACKEND_UID);
  return startMesh(meshctl, site, serverOptions);
}
