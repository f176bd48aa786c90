// Adds the packages of one build to a signed repository for apt and dnf, which any static web
// server can serve (docs/design/upgrade.md).
//
//   ironmesh.asc                         the public keys
//   SHA256SUMS, SHA256SUMS.asc           all packages and SBOMs
//   apt/pool/, apt/dists/stable/         apt-ftparchive(1); indexes also by hash
//   rpm/ARCH/, rpm/ARCH/repodata/        createrepo_c(8); packages and repomd.xml are signed
//   releases/VERSION/                    SBOMs, clients, and the checksums of the reproducible unsigned build
//
// Earlier versions stay listed, for pins and downgrades. Each signed index is written after the
// files that it names.
import {
  copyFileSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { basename, dirname, join, resolve } from "node:path";
import { gzipSync } from "node:zlib";
import { ARCHITECTURES, digest } from "./packages.ts";

export interface RepositoryInput {
  /** The output of `bun build.ts --packages`. */
  readonly packages: string;
  readonly directory: string;
  /**
   * Secret keys in gpg's keyring. The first signs everything. The others also sign apt's index, for
   * key rotation.
   */
  readonly keys: readonly string[];
}

/** rpm of RHEL 8 verifies only RSA, and RHEL 9 rejects SHA-1. */
const RSA = "1";
const RSA_BITS_MIN = 3_072;
const GPG = ["--batch", "--yes", "--digest-algo", "SHA256"];
const SUITE = "apt/dists/stable";

/**
 * Returns the published version. Throws before any change if a key is unsuitable, a checksum
 * mismatches, or the version exists with different content.
 */
export function publish(input: RepositoryInput): string {
  const keys = input.keys.map(fingerprintOf);
  const [key] = keys;
  if (key === undefined) throw new Error("--repository needs --key, a secret key of gpg");
  const directory = resolve(input.directory);
  const { version, names, sums } = readBuild(input.packages);
  const built = join(directory, "releases", version, "SHA256SUMS.unsigned");
  if (existsSync(built) && readFileSync(built, "utf8") !== sums)
    throw new Error(`${directory} has ${version} with other bytes: publish a later commit`);
  writeAtomically(built, (draft) => writeFileSync(draft, sums));
  for (const name of names) {
    const path = join(directory, pathOf(name, version));
    if (existsSync(path)) continue;
    writeAtomically(path, (draft) => {
      copyFileSync(join(input.packages, name), draft);
      if (name.endsWith(".rpm")) signRpm(draft, key);
    });
  }
  const exported = run(directory, "gpg", "--batch", "--armor", "--export", ...keys);
  writeAtomically(join(directory, "ironmesh.asc"), (draft) => writeFileSync(draft, exported));
  indexApt(directory, keys);
  indexRpm(directory, key);
  signChecksums(directory, key);
  return version;
}

function fingerprintOf(key: string): string {
  const listed = run(".", "gpg", "--batch", "--with-colons", "--list-secret-keys", "--", key);
  const rows = listed.split("\n").map((line) => line.split(":"));
  const [primary, ...others] = rows.filter(([kind]) => kind === "sec");
  if (primary === undefined || others.length > 0)
    throw new Error(`--key ${key} matches several keys: give a fingerprint`);
  const [, validity, bits, algorithm] = primary;
  if (validity === "e" || validity === "r") throw new Error(`--key ${key} is expired or revoked`);
  if (algorithm !== RSA || Number(bits) < RSA_BITS_MIN || !primary[11]?.includes("s"))
    throw new Error(
      `--key ${key} is no RSA signing key of at least ${RSA_BITS_MIN} bits: create one with \`gpg --quick-generate-key NAME rsa4096 sign\``,
    );
  return rows.find(([kind]) => kind === "fpr")?.[9] ?? key;
}

function readBuild(packages: string): { version: string; names: string[]; sums: string } {
  const list = join(packages, "SHA256SUMS");
  if (!existsSync(list)) throw new Error(`${list} is missing: run \`npm run packages\` first`);
  const sums = readFileSync(list, "utf8");
  const names = sums
    .trim()
    .split("\n")
    .map((line) => {
      const [, sum, name] = /^([0-9a-f]{64}) {2}((?:ironmesh|meshctl)[\w.+~-]+)$/.exec(line) ?? [];
      if (name === undefined) throw new Error(`${list} has a malformed line: build again`);
      if (digest("sha256", join(packages, name)) !== sum)
        throw new Error(`${join(packages, name)} does not match SHA256SUMS: build again`);
      return name;
    });
  const version = names.find((name) => name.endsWith(".deb"))?.split("_")[1];
  if (version === undefined) throw new Error(`${list} names no .deb: build again`);
  return { version, names, sums };
}

function pathOf(name: string, version: string): string {
  if (name.endsWith(".deb")) return `apt/pool/${name}`;
  if (name.endsWith(".rpm")) return `rpm/${name.split(".").at(-2)}/${name}`;
  return `releases/${version}/${name}`;
}

/** `!` selects the primary key, because old versions of rpm cannot verify a subkey's signature. */
function signRpm(path: string, key: string): void {
  const macros = [`_gpg_name ${key}!`, `__gpg ${Bun.which("gpg")}`, "_gpg_digest_algo sha256"];
  run(".", "rpmsign", "--addsign", ...macros.map((macro) => `--define=${macro}`), path);
}

function indexApt(directory: string, keys: readonly string[]): void {
  const suite = join(directory, SUITE);
  for (const { deb } of ARCHITECTURES) {
    const text = run(join(directory, "apt"), "apt-ftparchive", "--arch", deb, "packages", "pool");
    for (const [name, bytes] of [
      ["Packages", text],
      ["Packages.gz", gzipSync(text)],
    ] as const) {
      const path = join(suite, `main/binary-${deb}`, name);
      writeAtomically(path, (draft) => writeFileSync(draft, bytes));
      // A client with the previous InRelease still finds the index that it names.
      const byHash = join(dirname(path), "by-hash/SHA256", digest("sha256", path));
      writeAtomically(byHash, (draft) => writeFileSync(draft, bytes));
    }
  }
  const fields = {
    Origin: "Ironmesh",
    Label: "Ironmesh",
    Suite: "stable",
    Codename: "stable",
    Components: "main",
    "Acquire-By-Hash": "yes",
    MD5: "false",
    SHA1: "false",
    SHA512: "false",
    Architectures: ARCHITECTURES.map(({ deb }) => deb).join(" "),
  };
  const options = Object.entries(fields).map(
    ([name, value]) => `-oAPT::FTPArchive::Release::${name}=${value}`,
  );
  const release = join(suite, "Release");
  rmSync(release, { force: true }); // it would list itself
  writeFileSync(release, run(suite, "apt-ftparchive", ...options, "release", "."));
  sign(release, join(suite, "InRelease"), keys, "--clearsign");
}

function indexRpm(directory: string, key: string): void {
  for (const { rpm } of ARCHITECTURES) {
    const root = join(directory, "rpm", rpm);
    if (!existsSync(root)) continue;
    // gzip, because dnf of RHEL 8 may lack zstd. Old indexes stay for clients with the previous repomd.xml.
    const how = ["--general-compress-type=gz", "--no-database", "--retain-old-md=3"];
    run(root, "createrepo_c", "--quiet", "--checksum=sha256", ...how, ".");
    const index = join(root, "repodata/repomd.xml");
    sign(index, `${index}.asc`, [key], "--detach-sign");
  }
}

function signChecksums(directory: string, key: string): void {
  const lines = readdirSync(directory, { recursive: true, encoding: "utf8" })
    .filter((path) => /\.(?:deb|rpm|cdx\.json|unsigned)$|\/meshctl_/.test(path))
    .sort()
    .map((path) => `${digest("sha256", join(directory, path))}  ${path}\n`);
  const list = join(directory, "SHA256SUMS");
  writeAtomically(list, (draft) => writeFileSync(draft, lines.join("")));
  sign(list, `${list}.asc`, [key], "--detach-sign");
}

function sign(file: string, to: string, keys: readonly string[], how: string): void {
  const signers = keys.flatMap((key) => ["--local-user", `${key}!`]);
  writeAtomically(to, (draft) =>
    run(".", "gpg", ...GPG, ...signers, "--armor", "--output", draft, how, file),
  );
}

/** Writes by rename, so that a web server never serves a partial file. */
function writeAtomically(path: string, write: (draft: string) => void): void {
  mkdirSync(dirname(path), { recursive: true });
  const draft = join(dirname(path), `.${basename(path)}.new`);
  write(draft);
  renameSync(draft, path);
}

const PACKAGE_OF: Readonly<Record<string, string>> = {
  "apt-ftparchive": "apt-utils",
  createrepo_c: "createrepo-c",
  rpmsign: "rpm",
};

function run(cwd: string, program: string, ...args: readonly string[]): string {
  if (Bun.which(program) === null)
    throw new Error(
      `${program} is missing: install it (on Debian, the package ${PACKAGE_OF[program] ?? program})`,
    );
  const env = { ...process.env, LC_ALL: "C" };
  const { success, stdout, stderr } = Bun.spawnSync([program, ...args], { cwd, env });
  if (!success) throw new Error(`${program} failed: ${stderr.toString().trim()}`);
  return stdout.toString();
}
