// Pulls a Wasm module from an OCI registry, and verifies every digest on the way. The module is a
// layer of its own, or the file `plugin.wasm` in an image's last layer.
// https://github.com/opencontainers/distribution-spec/blob/main/spec.md#pull
// https://distribution.github.io/distribution/spec/auth/token/
import { basename } from "node:path";
import { promisify } from "node:util";
import { gunzip } from "node:zlib";
import { unpackTar } from "modern-tar";
import * as z from "zod";
import type { ImageReference } from "#agent/api/extensions/module-source.ts";
import { parseExternalJson } from "#agent/base/format/external-json.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { MODULE_BYTES_MAX } from "#agent/plugin/sandbox/module.ts";
import { bodyOf, download, type Transport } from "./download.ts";

const JSON_BYTES_MAX = 1_048_576;
const LAYER_BYTES_MAX = MODULE_BYTES_MAX + 1_048_576;
const WASM_LAYERS = [
  "application/vnd.module.wasm.content.layer.v1+wasm",
  "application/vnd.wasm.content.layer.v1+wasm",
  "application/wasm",
];
const ACCEPT = [
  "application/vnd.oci.image.manifest.v1+json",
  "application/vnd.oci.image.index.v1+json",
  "application/vnd.docker.distribution.manifest.v2+json",
  "application/vnd.docker.distribution.manifest.list.v2+json",
].join(", ");

const descriptors = z
  .array(
    z.object({
      mediaType: z.string().max(255),
      digest: z.string().regex(/^sha256:[a-f0-9]{64}$/),
      platform: z.object({ architecture: z.string().optional() }).optional(),
    }),
  )
  .default([]);
const manifestSchema = z.object({ manifests: descriptors, layers: descriptors });
const tokenSchema = z.object({ token: z.string().optional(), access_token: z.string().optional() });

export interface FetchedModule {
  readonly bytes: Uint8Array;
  /** The SHA-256 of the image's index and manifest, in hex. */
  readonly imageDigests: readonly string[];
}

/** `basic` is `USER:PASSWORD` in base64. Throws an error for the operator. */
export async function pullImage(
  image: ImageReference,
  basic: string | undefined,
  transport: Transport,
): Promise<FetchedModule> {
  const get = repositoryClient(image, basic, transport);
  const imageDigests: string[] = [];
  const readManifest = async (reference: string) => {
    const body = await get("manifests", reference);
    imageDigests.push(sha256Hex(body));
    return parseJson(body, manifestSchema, "the image's manifest");
  };
  const first = await readManifest(image.reference);
  // Modules are portable. BuildKit lists its attestations under the architecture `unknown`.
  const images = first.manifests.filter(({ platform }) => platform?.architecture !== "unknown");
  const chosen = images.find(({ platform }) => platform?.architecture === "wasm") ?? images[0];
  const { layers } = chosen === undefined ? first : await readManifest(chosen.digest);
  const raw = layers.find(({ mediaType }) => WASM_LAYERS.includes(mediaType));
  if (raw !== undefined) return { bytes: await get("blobs", raw.digest), imageDigests };
  const last = layers.at(-1);
  if (last === undefined || !/\.tar(?:[.+]gzip)?$/.test(last.mediaType))
    throw new Error("the image has no Wasm layer, and its last layer is no tar or gzip archive");
  const layer = await get("blobs", last.digest);
  const archive = last.mediaType.endsWith("gzip")
    ? await promisify(gunzip)(layer, { maxOutputLength: LAYER_BYTES_MAX })
    : layer;
  const [file] = await unpackTar(archive, {
    strict: true,
    filter: ({ name, type, size }) =>
      type === "file" && basename(name) === "plugin.wasm" && size <= MODULE_BYTES_MAX,
  });
  if (file?.data === undefined) throw new Error("the image's last layer has no file plugin.wasm");
  return { bytes: file.data, imageDigests };
}

/** Docker Hub has several names, of which only this one serves the API. */
export const apiHostOf = (registry: string): string =>
  registry.replace(/^(?:index\.)?(docker\.io)$/, "registry-1.$1");

function repositoryClient(image: ImageReference, basic: string | undefined, transport: Transport) {
  let credentials = {};
  return async (kind: "manifests" | "blobs", reference: string): Promise<Buffer> => {
    const url = new URL(
      `https://${apiHostOf(image.registry)}/v2/${image.repository}/${kind}/${reference}`,
    );
    const bytesMax = kind === "blobs" ? LAYER_BYTES_MAX : JSON_BYTES_MAX;
    const send = () => download(url, bytesMax, transport, { accept: ACCEPT, ...credentials });
    let response = await send();
    // A blob's 401 may come from a redirect's target, which must not choose where credentials go.
    if (response.status === 401 && kind === "manifests") {
      credentials = await authorize(
        response.headers["www-authenticate"] ?? "",
        image,
        basic,
        transport,
      );
      response = await send();
    }
    if (response.status === 401 || response.status === 403) throw denied(url);
    const body = bodyOf(response, url);
    if (reference.startsWith("sha256:") && reference !== `sha256:${sha256Hex(body)}`)
      throw new Error(`${url.host} sent content that does not match ${reference}`);
    return body;
  };
}

const denied = ({ host }: URL): Error =>
  new Error(`${host} denies access: check the image's name and \`imagePullSecret\``);

async function authorize(
  challenge: string,
  { repository }: ImageReference,
  basic: string | undefined,
  transport: Transport,
): Promise<Record<string, string>> {
  const login = basic === undefined ? {} : { authorization: `Basic ${basic}` };
  if (!/^Bearer /i.test(challenge)) return login;
  const url = URL.parse(/\brealm="([^"]*)"/i.exec(challenge)?.[1] ?? "");
  if (url?.protocol !== "https:") throw new Error("the registry names a token service without TLS");
  const service = /\bservice="([^"]*)"/i.exec(challenge)?.[1];
  if (service !== undefined) url.searchParams.set("service", service);
  url.searchParams.set("scope", `repository:${repository}:pull`);
  const response = await download(url, JSON_BYTES_MAX, transport, login);
  if (response.status === 401 || response.status === 403) throw denied(url);
  const grant = parseJson(bodyOf(response, url), tokenSchema, "the token service's response");
  return { authorization: `Bearer ${grant.token || grant.access_token}` };
}

/** The error quotes nothing, because the text may hold credentials. */
export function parseJson<T>(bytes: Buffer, schema: z.ZodType<T>, name: string): T {
  try {
    return schema.parse(parseExternalJson(bytes.toString()));
  } catch {
    throw new Error(`${name} is malformed`);
  }
}
