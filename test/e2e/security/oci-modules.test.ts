// Pulls Wasm modules from the real OCI registry of the Distribution project, with TLS and token
// authentication. The registry verifies the tokens, which this test issues.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { createPrivateKey, X509Certificate } from "node:crypto";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { SignJWT } from "jose";
import { sha256Hex } from "#agent/io/sha256.ts";
import { MODULE_BYTES_MAX } from "#agent/plugin/sandbox/module.ts";
import { fetchModule } from "#registry/plugins/fetch-module.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { headersModule } from "#test/support/plugins/wat.ts";
import { testServerPem } from "#test/support/security/test-pki.ts";

const OCI = "application/vnd.oci.image";
const directory = mkdtempSync(join(tmpdir(), "ironmesh-oci-"));
const module = await headersModule();
const { certificatePem: cert, keyPem: key } = await testServerPem(["localhost"]);
const port = await freePort();
const address = `localhost:${port}`;
const tokenFor = (name: string, actions: string[]): Promise<string> =>
  new SignJWT({ iss: "test", aud: "modules", access: [{ type: "repository", name, actions }] })
    .setProtectedHeader({ alg: "ES256", x5c: [new X509Certificate(cert).raw.toString("base64")] })
    .setExpirationTime("1h")
    .sign(createPrivateKey(key));
const issuer = Bun.serve({
  hostname: "127.0.0.1",
  port: 0,
  tls: { cert, key },
  async fetch({ url, headers }) {
    const name = new URL(url).searchParams.get("scope")?.split(":")[1] ?? "";
    const mayPull = name === "public" || headers.get("authorization") === `Basic ${btoa("ann:pw")}`;
    const token = await tokenFor(name, mayPull ? ["pull"] : []);
    return Response.json({ token, access_token: null });
  },
});
let registry: ChildProcess;

function file(name: string, content: string | Uint8Array): string {
  writeFileSync(join(directory, name), content);
  return join(directory, name);
}

/** Uploads a blob, or with `tag` a manifest. Returns its descriptor. */
async function push(
  repository: string,
  mediaType: string,
  content: string | Uint8Array,
  tag?: string,
) {
  const body = Buffer.from(content);
  const digest = `sha256:${sha256Hex(body)}`;
  const headers = {
    authorization: `Bearer ${await tokenFor(repository, ["pull", "push"])}`,
    "content-type": mediaType,
  };
  const base = `https://${address}/v2/${repository}`;
  const upload = await fetch(`${base}/blobs/uploads/`, {
    method: "POST",
    headers,
    tls: { ca: cert },
  });
  const url =
    tag === undefined
      ? `${upload.headers.get("location")}&digest=${digest}`
      : `${base}/manifests/${tag}`;
  const response = await fetch(url, { method: "PUT", headers, body, tls: { ca: cert } });
  if (!response.ok) throw new Error(await response.text());
  return { mediaType, digest, size: body.length };
}
const pushManifest = (repository: string, tag: string, mediaType: string, parts: object) =>
  push(repository, mediaType, JSON.stringify({ schemaVersion: 2, mediaType, ...parts }), tag);

async function pushImage(
  name: string,
  layerType = "application/vnd.module.wasm.content.layer.v1+wasm",
  layer: Uint8Array = module,
) {
  const [repository = "", tag = ""] = name.split(":");
  const type = layerType.includes("docker")
    ? "application/vnd.docker.distribution.manifest.v2+json"
    : `${OCI}.manifest.v1+json`;
  const config = await push(repository, `${OCI}.config.v1+json`, "{}");
  return pushManifest(repository, tag, type, {
    config,
    layers: [{ ...(await push(repository, layerType, layer)), platform: null }],
  });
}
const archive = (...names: string[]) =>
  execFileSync("tar", ["-cz", "--format=pax", "-C", directory, ...names]);

/** Returns true for the module, or else the error. */
async function pull(image: string, more = {}) {
  const fetched = await fetchModule({ url: `oci://${address}/${image}`, ...more }, directory);
  return fetched.ok ? Buffer.from(fetched.value).equals(module) : fetched.error;
}

beforeAll(async () => {
  const certificate = file("ca.pem", cert);
  file("plugin.wasm", module);
  const config = {
    version: "0.1",
    storage: { filesystem: { rootdirectory: directory } },
    http: { addr: `127.0.0.1:${port}`, tls: { certificate, key: file("key.pem", key) } },
    auth: {
      token: {
        realm: `https://localhost:${issuer.port}/token`,
        service: "modules",
        issuer: "test",
        rootcertbundle: certificate,
      },
    },
  };
  const program = `${execFileSync("bash", ["test/peers/oci-registry"]).toString().trim()}/docker-registry`;
  registry = spawn(program, ["serve", file("config.yml", JSON.stringify(config))], {
    stdio: "ignore",
  });
  await eventually(
    "the registry listens",
    () => fetch(`https://${address}/v2/`, { tls: { ca: cert } }).catch(() => false),
    60_000,
  );
});
afterAll(async () => {
  registry.kill("SIGKILL");
  await issuer.stop(true);
  rmSync(directory, { recursive: true });
});

test("a Wasm artifact is pulled by tag or digest, and `sha256` may pin the image or the module", async () => {
  const { digest } = await pushImage("public:latest");
  expect([await pull("public"), await pull(`public@${digest}`)]).toEqual([true, true]);
  for (const sha256 of [digest.slice(7), sha256Hex(module)])
    expect(await pull("public", { sha256 })).toBe(true);
  expect(await pull("public", { sha256: "0".repeat(64) })).toContain("has the SHA-256");
  expect(await pull("public:missing")).toContain("status 404");
});

test("plugin.wasm is pulled from OCI and Docker images, also behind an index with an attestation", async () => {
  const layer = archive("./ca.pem", "./plugin.wasm");
  await pushImage("public:docker", "application/vnd.docker.image.rootfs.diff.tar.gzip", layer);
  const manifests = [
    {
      ...(await pushImage("public:empty", `${OCI}.layer.v1.tar+gzip`, archive("ca.pem"))),
      platform: { architecture: "unknown", os: "unknown" },
    },
    {
      ...(await pushImage("public:oci", `${OCI}.layer.v1.tar+gzip`, layer)),
      platform: { architecture: "amd64", os: "linux" },
    },
  ];
  await pushManifest("public", "index", `${OCI}.index.v1+json`, { manifests });
  for (const tag of ["docker", "oci", "index"]) expect(await pull(`public:${tag}`)).toBe(true);
  expect(await pull("public:empty")).toContain("no file plugin.wasm");
});

test("a private image needs a pull secret that names its registry", async () => {
  await pushImage("team/private:1");
  mkdirSync(join(directory, "pull-secrets"));
  const withSecret = (auths: object) => {
    file("pull-secrets/team.json", JSON.stringify({ auths }));
    return pull("team/private:1", { imagePullSecret: "team" });
  };
  expect(await pull("team/private:1")).toContain("denies access");
  expect(await withSecret({ [address]: { auth: btoa("ann:pw") } })).toBe(true);
  expect(
    await withSecret({ [`https://${address}/v1/`]: { username: "ann", password: "pw" } }),
  ).toBe(true);
  expect(await withSecret({ [address]: { auth: btoa("ann:no") } })).toContain("denies access");
  expect(await withSecret({ "other.test": { auth: btoa("ann:pw") } })).toContain("no credentials");
});

test("a layer that unpacks beyond the size limit, or was changed in the registry, is rejected", async () => {
  file("zeros", Buffer.alloc(MODULE_BYTES_MAX + 8 * 1_048_576));
  await pushImage("public:large", `${OCI}.layer.v1.tar+gzip`, archive("plugin.wasm", "zeros"));
  expect(await pull("public:large")).toContain("larger than");
  const hash = sha256Hex(module);
  file(`docker/registry/v2/blobs/sha256/${hash.slice(0, 2)}/${hash}/data`, module.with(-1, 0));
  expect(await pull("public")).toContain("does not match");
});
