// The content of a backup, a tar archive with gzip. backup-file.ts encrypts it.
//
//   manifest.json     the format, and a BackupSummary
//   store.json        a StoreDump
//   modules/SHA256    Wasm modules
//   state/PATH        files of the state directory

import { existsSync, readdirSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";
import { gunzipSync, gzip } from "node:zlib";
import { packTar, unpackTar } from "modern-tar";
import * as z from "zod";
import { BACKUP_BYTES_MAX, type BackupSummary } from "#agent/api/operator/restore.ts";
import { VERSION } from "#agent/base/release.ts";
import { MESH_SECRET_FILE } from "#registry/keys/mesh-secret.ts";
import { dumpStore, type StoreDump } from "#registry/store/dump/store-dump.ts";
import type { Store } from "#registry/store/store.ts";

const FORMAT = 2;
const STATE_DIRECTORIES = ["ca", "observations"];

const manifestShape = z.strictObject({
  format: z.literal(FORMAT),
  createdAtMs: z.number(),
  version: z.int(),
  caSha256: z.string().regex(/^[0-9a-f]{64}$/),
  options: z.array(z.string().regex(/^[a-z-]+ .+$/)),
});

export interface Archive {
  readonly summary: BackupSummary;
  readonly dump: StoreDump;
  /** By their path in the state directory. */
  readonly files: ReadonlyMap<string, Uint8Array>;
  moduleOf(sha256: string): Uint8Array | undefined;
}

/** Rejects with StoreUnavailable. */
export async function writeArchive(
  stateDir: string,
  store: Store,
  summary: Omit<BackupSummary, "version">,
): Promise<Uint8Array<ArrayBuffer>> {
  const dump = await dumpStore(store);
  const manifest = { format: FORMAT, ...summary, version: dump.position.version };
  const entries: [string, Uint8Array][] = [
    ["manifest.json", Buffer.from(JSON.stringify(manifest))],
    ["store.json", Buffer.from(JSON.stringify(dump))],
  ];
  // Synchronous, so that this server changes no CA file in between.
  for (const path of STATE_DIRECTORIES.flatMap((name) => filesBelow(stateDir, name)))
    entries.push([`state/${path}`, readFileSync(join(stateDir, path))]);
  for (const { sha256 } of dump.modules) {
    const bytes = await store.modules.read(sha256);
    if (bytes !== undefined) entries.push([`modules/${sha256}`, bytes]);
  }
  const tar = await packTar(
    entries.map(([name, body]) => ({ header: { name, size: body.length, mode: 0o600 }, body })),
  );
  return promisify(gzip)(tar);
}

function filesBelow(stateDir: string, path: string): string[] {
  const full = join(stateDir, path);
  if (!existsSync(full) || path.endsWith(".draft")) return [];
  if (!statSync(full).isDirectory()) return [path];
  return readdirSync(full).flatMap((name) => filesBelow(stateDir, `${path}/${name}`));
}

/** Rejects if the archive is incomplete, has another format, or has a path outside its directories. */
export async function readArchive(bytes: Uint8Array): Promise<Archive> {
  const tar = gunzipSync(bytes, { maxOutputLength: BACKUP_BYTES_MAX });
  const unpacked = await unpackTar(tar, { strict: true });
  const entries = new Map(unpacked.map((one) => [one.header.name, one.data ?? new Uint8Array()]));
  for (const name of ["manifest.json", "store.json", `state/${MESH_SECRET_FILE}`])
    if (!entries.has(name)) throw new Error(`it has no ${name}`);
  const json = (name: string) => JSON.parse(new TextDecoder().decode(entries.get(name)));
  const manifest = manifestShape.safeParse(json("manifest.json"));
  if (!manifest.success)
    throw new Error(
      `this meshctl ${VERSION} does not know its format: use the release that wrote it`,
    );
  const files = new Map<string, Uint8Array>();
  for (const [name, data] of entries) {
    const [top, ...parts] = name.split("/");
    if (top !== "state") continue;
    if (!STATE_DIRECTORIES.includes(parts[0] ?? "") || parts.includes(".."))
      throw new Error(`it has the forbidden path ${JSON.stringify(name)}`);
    files.set(parts.join("/"), data);
  }
  const moduleOf = (sha256: string) => entries.get(`modules/${sha256}`);
  return { summary: manifest.data, dump: json("store.json"), files, moduleOf };
}
