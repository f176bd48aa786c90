// Tests the package repository with the real apt and dnf, over HTTP on loopback. Each client has
// its own root directory. The packages hold a stand-in for the executable, because compression is
// slow; packages.test.ts installs the real one.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import {
  appendFileSync,
  cpSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { ExecResult } from "#agent/io/program.ts";
import { run } from "#cli/demo/lab/shell.ts";
import { ARCHITECTURES } from "#systemd/packages/packages.ts";
import { canBoot } from "./support/machine.ts";
import { testPackages } from "./support/test-packages.ts";

setDefaultTimeout(300_000);
const isHere = canBoot("the repository", [
  "apt-ftparchive",
  "createrepo_c",
  "dnf",
  "gpg",
  "rpmsign",
]);

const directory = mkdtempSync(join(tmpdir(), "im-repo-"));
const at = (...parts: readonly string[]): string => join(directory, ...parts);
const env = { GNUPGHOME: at("gpg"), LC_ALL: "C", HOME: directory };
let server: ReturnType<typeof Bun.serve> | undefined;

const attempt = (script: string): Promise<ExecResult> =>
  run(["sh", "-ec", `cd ${directory}; ${script}`], { env, timeoutMs: 200_000 });
async function sh(script: string): Promise<string> {
  const { code, stdout, stderr } = await attempt(script);
  if (code !== 0) throw new Error(`${script}\n${stdout}${stderr}`);
  return stdout.trim();
}
async function expectRefused(client: Promise<ExecResult>, reason: RegExp): Promise<void> {
  const { code, stdout, stderr } = await client;
  expect(stdout + stderr).toMatch(reason);
  expect(code).not.toBe(0);
}

function publish(
  repository: string,
  from: string,
  ...keys: readonly string[]
): Promise<ExecResult> {
  const args = ["--repository", at(repository), "--from", from, ...keys.map((k) => `--key=${k}`)];
  return run([process.execPath, "build.ts", ...args], { env, timeoutMs: 200_000 });
}

function copyOfGood(name: string): string {
  cpSync(at("good"), at(name), { recursive: true });
  return name;
}

/** Flips one bit near the end, where the payload is. */
function tamper(path: string): void {
  const bytes = readFileSync(at(path));
  bytes.writeUInt8(bytes.readUInt8(bytes.length - 50) ^ 1, bytes.length - 50);
  writeFileSync(at(path), bytes);
}

/** Runs apt with the source that docs/operations/packages.md shows. */
function apt(repository: string, then: string, architecture = "amd64"): Promise<ExecResult> {
  const root = mkdtempSync(at("apt-"));
  for (const part of [
    ...["sources.list", "apt.conf", "preferences"].map((name) => `etc/apt/${name}.d`),
    "var/lib/apt/lists/partial",
    "var/cache/apt",
  ])
    mkdirSync(join(root, part), { recursive: true });
  const source = `deb [signed-by=${at("trusted.asc")}] ${server?.url}${repository}/apt stable main\n`;
  writeFileSync(join(root, "etc/apt/sources.list.d/ironmesh.list"), source);
  const config = `Dir "${root}"; APT::Architecture "${architecture}"; APT::Architectures "${architecture}"; APT::Sandbox::User "root"; Dir::State::status "/dev/null";`;
  writeFileSync(join(root, "config"), config);
  return attempt(
    `cd ${root}; export APT_CONFIG=${root}/config; apt-get update --error-on=any; ${then}`,
  );
}

/** Installs without scripts into an empty root. The package `base` provides the dependencies. */
function dnf(repository: string, what = "ironmesh"): Promise<ExecResult> {
  const root = mkdtempSync(at("dnf-"));
  const source = [
    ...["[ironmesh]", `baseurl=${server?.url}${repository}/rpm/$basearch`, "gpgcheck=1"],
    ...["repo_gpgcheck=1", `gpgkey=file://${at("trusted.asc")}`, "skip_if_unavailable=0"],
  ];
  writeFileSync(join(root, "ironmesh.repo"), source.join("\n"));
  const how = `-y --installroot ${root} --releasever 8 --setopt reposdir=${root} --setopt tsflags=noscripts --setopt retries=1`;
  return attempt(
    `dnf ${how} install ${at("noarch/base-1-1.noarch.rpm")} ${what}; cat ${root}/usr/share/ironmesh/version`,
  );
}

const BASE = `Name: base\nVersion: 1\nRelease: 1\nSummary: base\nLicense: MIT\nBuildArch: noarch\nProvides: glibc = 2.28, iproute, nftables, /bin/sh\n%description\n%files\n`;

beforeAll(async () => {
  if (!isHere) return;
  mkdirSync(env.GNUPGHOME, { mode: 0o700 });
  for (const [name, kind] of Object.entries({
    release: "rsa3072",
    other: "rsa3072",
    curve: "ed25519",
  }))
    await sh(`gpg --batch --passphrase '' --quick-generate-key ${name}@example.org ${kind} sign`);
  writeFileSync(at("base.spec"), BASE);
  await sh(`rpmbuild -bb --quiet --define '_rpmdir ${directory}' base.spec`);
  for (const version of ["1.9", "1.10"]) {
    const built = testPackages(directory, version, "/bin/true", ARCHITECTURES);
    expect(await publish("good", built, "release@")).toMatchObject({ code: 0 });
  }
  cpSync(at("good/ironmesh.asc"), at("trusted.asc"));
  server = Bun.serve({
    hostname: "127.0.0.1",
    port: 0,
    async fetch({ url }) {
      const file = Bun.file(at(decodeURIComponent(new URL(url).pathname)));
      return (await file.exists()) ? new Response(file) : new Response("", { status: 404 });
    },
  });
});
afterAll(async () => {
  await server?.stop(true);
  if (isHere) await attempt("gpgconf --kill gpg-agent");
  rmSync(directory, { recursive: true, force: true });
});

test.skipIf(!isHere)("apt fetches the newest version, an older one, and arm64", async () => {
  const { stdout, stderr } = await apt("good", "apt-get download ironmesh ironmesh=1.9; ls *.deb");
  expect({ stdout, stderr }).toEqual({
    stdout: expect.stringContaining("ironmesh_1.10_amd64.deb\nironmesh_1.9_amd64.deb"),
    stderr: "",
  });
  expect((await apt("good", "apt-get download ironmesh; ls", "arm64")).stdout).toContain(
    "1.10_arm64.deb",
  );
});

test.skipIf(!isHere)("dnf installs the newest version, and an older one", async () => {
  expect(await dnf("good")).toMatchObject({ code: 0, stdout: expect.stringMatching(/\n1\.10\n$/) });
  expect((await dnf("good", "ironmesh-1.9")).stdout).toEndWith("\n1.9\n");
});

test.skipIf(!isHere)("apt and dnf reject a tampered package", async () => {
  const bad = copyOfGood("tampered");
  tamper(`${bad}/apt/pool/ironmesh_1.10_amd64.deb`);
  tamper(`${bad}/rpm/x86_64/ironmesh-1.10-1.x86_64.rpm`);
  await expectRefused(apt(bad, "apt-get download ironmesh"), /Hash Sum mismatch/);
  await expectRefused(dnf(bad), /checksum doesn't match/);
  await expectRefused(
    attempt(`cd ${bad}; sha256sum -c SHA256SUMS`),
    /2 computed checksums did NOT/,
  );
});

test.skipIf(!isHere)("apt and dnf reject a tampered index", async () => {
  const bad = copyOfGood("forged");
  await sh(`sed -i 's/^Label:.*/Label: Forged/' ${bad}/apt/dists/stable/InRelease`);
  appendFileSync(at(bad, "rpm/x86_64/repodata/repomd.xml"), "\n");
  await expectRefused(apt(bad, "true"), /BADSIG/);
  await expectRefused(dnf(bad), /repomd\.xml GPG signature verification error/);
});

test.skipIf(!isHere)(
  "apt and dnf reject another key, and dnf rejects an unsigned package",
  async () => {
    await publish("foreign", at("1.10"), "other@");
    await expectRefused(apt("foreign", "true"), /NO_PUBKEY/);
    await expectRefused(dnf("foreign"), /repomd\.xml GPG signature verification error/);
    // Publishing again signs the index, and leaves packages that exist as they are.
    const bad = copyOfGood("unsigned");
    await sh(`cp 1.10/*x86_64.rpm ${bad}/rpm/x86_64/`);
    await publish(bad, at("1.10"), "release@");
    await expectRefused(dnf(bad), /is not signed/);
  },
);

test.skipIf(!isHere)(
  "during a key rotation, apt accepts the index with only one of the keys",
  async () => {
    await publish(copyOfGood("rotating"), at("1.10"), "other@", "release@");
    expect(await apt("rotating", "apt-get download ironmesh")).toMatchObject({ code: 0 });
  },
);

test.skipIf(!isHere)(
  "the checksums are signed, and a signed .rpm has the header of the build",
  async () => {
    await sh("cd good; gpg --verify SHA256SUMS.asc SHA256SUMS; sha256sum -c SHA256SUMS");
    await sh("cd 1.10; sha256sum -c ../good/releases/1.10/SHA256SUMS.unsigned");
    const headerOf = (directory: string): Promise<string> =>
      sh(`rpm -qp --nosignature --qf '%{SHA256HEADER}' ${directory}/ironmesh-1.10-1.x86_64.rpm`);
    expect(await headerOf("1.10")).toMatch(/^[0-9a-f]{64}$/);
    expect(await headerOf("good/rpm/x86_64")).toBe(await headerOf("1.10"));
  },
);

test.skipIf(!isHere)(
  "publishing rejects unsuitable keys, damaged files and a reused version",
  async () => {
    const before = await sh("cat good/SHA256SUMS");
    await expectRefused(publish("good", at("1.10")), /needs --key/);
    await expectRefused(publish("good", at("1.10"), "curve@"), /no RSA signing key/);
    const again = testPackages(at("again"), "1.10", "/bin/false");
    await expectRefused(publish("good", again, "release@"), /has 1\.10 with other bytes/);
    tamper("again/1.10/ironmesh_1.10_amd64.deb");
    await expectRefused(publish("good", again, "release@"), /does not match SHA256SUMS/);
    expect(await sh("cat good/SHA256SUMS")).toBe(before);
  },
);
