// Fetches a Wasm module from its source, and checks it against the resource's `sha256`.
import { constants, existsSync } from "node:fs";
import { open, realpath } from "node:fs/promises";
import { join, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import * as z from "zod";
import { type ModuleSource, parseModuleUrl } from "#agent/api/extensions/module-source.ts";
import { messageOf } from "#agent/base/errors.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { readHostCas } from "#agent/io/external/host-cas.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { MODULE_BYTES_MAX } from "#agent/plugin/sandbox/module.ts";
import { bodyOf, download, FETCH_TIMEOUT_MS, type Transport } from "./download.ts";
import { apiHostOf, type FetchedModule, parseJson, pullImage } from "./oci-image.ts";

const WASM_MAGIC = "\0asm";

/**
 * `pluginDir` holds the modules of file:// URLs, further CAs in `ca.pem`, and `pull-secrets/`. The
 * error follows the path of the URL's field.
 */
export async function fetchModule(
  source: ModuleSource,
  pluginDir: string | undefined,
): Promise<Result<Uint8Array, string>> {
  try {
    const { bytes, imageDigests } = await fetchBytes(source, pluginDir);
    // Checked first, so that no error reveals the hash or the content of another file.
    if (String.fromCharCode(...bytes.subarray(0, 4)) !== WASM_MAGIC)
      return err("is not a WebAssembly module: name the .wasm file itself, uncompressed");
    const digest = sha256Hex(bytes);
    return !source.sha256 || [digest, ...imageDigests].includes(source.sha256)
      ? ok(bytes)
      : err(
          `has the SHA-256 ${digest}, not ${source.sha256}: check the module's origin before you change \`sha256\``,
        );
  } catch (cause) {
    return err(`cannot be fetched: ${messageOf(cause)}`);
  }
}

async function fetchBytes(
  source: ModuleSource,
  pluginDir: string | undefined,
): Promise<FetchedModule> {
  const parsed = parseModuleUrl(source);
  if (!parsed.ok) throw new Error(`it ${parsed.error}`);
  const location = parsed.value;
  if (location.is === "file")
    return { bytes: await readWithin(pluginDir, fileURLToPath(location.url)), imageDigests: [] };
  const hasCa = pluginDir !== undefined && existsSync(join(pluginDir, "ca.pem"));
  const transport: Transport = {
    signal: AbortSignal.timeout(FETCH_TIMEOUT_MS),
    ...(hasCa && { ca: [await readHostCas(), String(await readWithin(pluginDir, "ca.pem"))] }),
  };
  if (location.is === "http")
    return {
      bytes: bodyOf(await download(location.url, MODULE_BYTES_MAX, transport), location.url),
      imageDigests: [],
    };
  const { imagePullSecret: secret } = source;
  return pullImage(
    location,
    secret && (await readPullSecret(pluginDir, secret, location.registry)),
    transport,
  );
}

/** Reads a regular file. Symbolic links may lead only to other files of the directory. */
async function readWithin(directory: string | undefined, name: string): Promise<Buffer> {
  if (directory === undefined) throw new Error(`reading ${name} requires the option --plugin-dir`);
  const root = await realpath(directory);
  const path = resolve(directory, name);
  const requireInside = async (link: string): Promise<void> => {
    const real = await realpath(link).catch(() => "");
    if (!real.startsWith(join(root, "/")))
      throw new Error(`${path} is missing, or is outside --plugin-dir ${directory}`);
  };
  await requireInside(path);
  const file = await open(path, constants.O_RDONLY | constants.O_NONBLOCK); // a FIFO would block
  try {
    // A link may have changed meanwhile. On other systems, only the CLI reads its user's own files.
    if (process.platform === "linux") await requireInside(`/proc/self/fd/${file.fd}`);
    const status = await file.stat();
    if (!status.isFile() || status.size > MODULE_BYTES_MAX)
      throw new Error(`${path} must be a regular file of at most ${MODULE_BYTES_MAX} bytes`);
    return await file.readFile();
  } finally {
    await file.close();
  }
}

const login = z.object({ auth: z.base64(), username: z.string(), password: z.string() }).partial();
const dockerConfig = z.object({ auths: z.record(z.string(), login) });

/** Returns `USER:PASSWORD` in base64. A registry receives only the credentials that name it. */
async function readPullSecret(
  pluginDir: string | undefined,
  name: string,
  registry: string,
): Promise<string> {
  const file = `pull-secrets/${name}.json`;
  const { auths } = parseJson(await readWithin(pluginDir, file), dockerConfig, file);
  const hostOf = (key: string): string =>
    apiHostOf(key.replace(/^https:\/\//, "").replace(/\/.*/, ""));
  const [, found] = Object.entries(auths).find(([key]) => hostOf(key) === hostOf(registry)) ?? [];
  if (found?.auth) return found.auth;
  if (found?.username === undefined) throw new Error(`${file} has no credentials for ${registry}`);
  return Buffer.from(`${found.username}:${found.password ?? ""}`).toString("base64");
}
