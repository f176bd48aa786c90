// Manages the builds that the package installs on this host, and the links by which the agent
// selects one (docs/design/upgrade.md).
//
//   /usr/libexec/ironmesh/builds/NAME/meshctl   written by the package's script, owned by root
//   /usr/libexec/ironmesh/installed             link to the build of the latest package
//   STATE_DIR/build-pinned, -previous, -canary  links that the agent writes
//   STATE_DIR/build-unproven                    names the pinned build until it has proved itself
//
// Readers use only the last part of a link's target, so the agent's user cannot select a file
// outside builds/. systemd/packages/launcher.sh starts the pinned build, and
// systemd/packages/on-host.sh deletes builds without a link.

import { existsSync, lstatSync, rmSync } from "node:fs";
import { stat } from "node:fs/promises";
import { basename, dirname } from "node:path";
import { flushSync, symlinkAtomicSync } from "#agent/io/atomic-file.ts";
import { readLink } from "#agent/io/host-files.ts";
import { cachedRead } from "#agent/os/files/cached-reads.ts";

export type BuildLink = "pinned" | "previous" | "canary" | "unproven";

export interface BuildDirs {
  readonly stateDir: string;
  /** Default: /usr/libexec/ironmesh. */
  readonly root?: string;
}

const ROOT = "/usr/libexec/ironmesh";
const PACKAGED_EXECUTABLE = "/usr/bin/meshctl";

/** Returns undefined if `executable` belongs to no package. */
export function findBuilds(dirs: BuildDirs, executable: string): Builds | undefined {
  const { root = ROOT, stateDir } = dirs;
  // An agent without a package starts its successor as /usr/bin/meshctl when the package takes over.
  const running =
    executable === PACKAGED_EXECUTABLE
      ? nameAt(`${root}/installed`)
      : basename(dirname(executable));
  if (running === undefined) return undefined;
  const builds = new Builds(root, stateDir, running);
  const isPackaged = [PACKAGED_EXECUTABLE, builds.executableOf(running)].includes(executable);
  return isPackaged ? builds : undefined;
}

export class Builds {
  /** The build of this process. */
  readonly running: string;
  readonly #root: string;
  readonly #stateDir: string;

  constructor(root: string, stateDir: string, running: string) {
    this.#root = root;
    this.#stateDir = stateDir;
    this.running = running;
  }

  get installed(): string {
    return nameAt(`${this.#root}/installed`) ?? this.running;
  }

  executableOf(build: string): string {
    return `${this.#root}/builds/${build}/meshctl`;
  }

  has(build: string): boolean {
    return existsSync(this.executableOf(build));
  }

  /** Returns undefined if the link or its build is missing. */
  read(link: BuildLink): string | undefined {
    const build = nameAt(this.#pathOf(link));
    return build !== undefined && this.has(build) ? build : undefined;
  }

  get links() {
    return {
      installed: this.installed,
      pinned: this.read("pinned"),
      previous: this.read("previous"),
    };
  }

  /** For the status, which is read at each scrape. */
  get cachedLinks() {
    const read = () => this.links;
    return cachedRead(this.#root, read, async () => {
      // These lookups wait for the disk, and leave all that read() needs in the kernel's cache.
      for (const link of [
        `${this.#root}/installed`,
        this.#pathOf("pinned"),
        this.#pathOf("previous"),
      ])
        await stat(`${link}/meshctl`).catch(() => undefined);
      return read();
    });
  }

  /** Atomic and durable. `undefined` removes the link. Throws if the state directory cannot be written. */
  write(link: BuildLink, build: string | undefined): void {
    const path = this.#pathOf(link);
    if (build === undefined) {
      rmSync(path, { force: true });
      flushSync(this.#stateDir);
    } else symlinkAtomicSync(dirname(this.executableOf(build)), path);
  }

  /** Differs between two canary runs of one build. Undefined if no canary is running. */
  get canaryId(): string | undefined {
    const found = lstatSync(this.#pathOf("canary"), { throwIfNoEntry: false });
    return found && `${found.ino} ${found.mtimeMs}`;
  }

  #pathOf(link: BuildLink): string {
    return `${this.#stateDir}/build-${link}`;
  }
}

function nameAt(link: string): string | undefined {
  const name = basename(readLink(link) ?? "");
  return /^[0-9]/.test(name) ? name : undefined;
}

/** Sends a signal, or with 0 only tests for the process. Returns false if the process has ended. */
export function signalProcess(pid: number, signal: "SIGKILL" | 0): boolean {
  try {
    return process.kill(pid, signal);
  } catch {
    return false; // ESRCH; or EPERM, if another user's process has the pid by now
  }
}
