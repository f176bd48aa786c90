// Reads the static host names of /etc/hosts (hosts(5)), again whenever the file has changed.
import { readFileSync, type Stats, statSync } from "node:fs";
import { readFile, stat } from "node:fs/promises";
import { cachedRead, preloadRead } from "#agent/os/files/cached-reads.ts";

type Names = ReadonlyMap<string, readonly string[]>;

export class HostsFile {
  readonly #path: string;
  #stamp = "";
  #byName: Names = new Map();

  constructor(path = "/etc/hosts") {
    this.#path = path;
  }

  preload(): Promise<void> {
    return preloadRead(this.#path, () => this.#read());
  }

  /** The addresses of a lower-case name as they are written, in the file's order. */
  addressesOf(name: string): readonly string[] {
    return (
      cachedRead(
        this.#path,
        () => this.#readSync(),
        () => this.#read(),
      ).get(name) ?? []
    );
  }

  #readSync(): Names {
    try {
      const stamp = stampOf(statSync(this.#path));
      return stamp === this.#stamp
        ? this.#byName
        : this.#use(stamp, readFileSync(this.#path, "utf8"));
    } catch {
      return this.#use("", ""); // a host without the file
    }
  }

  async #read(): Promise<Names> {
    try {
      const stamp = stampOf(await stat(this.#path));
      return stamp === this.#stamp
        ? this.#byName
        : this.#use(stamp, await readFile(this.#path, "utf8"));
    } catch {
      return this.#use("", "");
    }
  }

  #use(stamp: string, text: string): Names {
    this.#stamp = stamp;
    this.#byName = readNames(text);
    return this.#byName;
  }
}

const stampOf = ({ ino, size, ctimeMs }: Stats): string => `${ino} ${size} ${ctimeMs}`;

function readNames(text: string): Map<string, string[]> {
  const byName = new Map<string, string[]>();
  for (const line of text.toLowerCase().split("\n")) {
    const [address = "", ...names] = line.replace(/#.*/, "").trim().split(/\s+/);
    for (const name of names) byName.set(name, [...(byName.get(name) ?? []), address]);
  }
  return byName;
}
