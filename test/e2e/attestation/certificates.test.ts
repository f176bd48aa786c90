// Machines join with the certificates of the real openssl and ssh-keygen.
import { expect } from "bun:test";
import { execFileSync } from "node:child_process";
import { cpSync, readFileSync, writeFileSync } from "node:fs";
import { sshSignature, x509Signature } from "#agent/control/identity/attestation/local-evidence.ts";
import { readPem, writePem } from "#agent/pki/pem.ts";
import { expectMutantsRejected, inBase64 } from "#test/support/attestation/mutations.ts";
import { RuleMesh } from "#test/support/attestation/rule-mesh.ts";
import { isSkipped, needsProgram } from "#test/support/base/skip.ts";
import { skipFileIf } from "#test/support/base/skip-file.ts";

const { afterAll, beforeAll, test } = skipFileIf(
  isSkipped("joins by certificate", needsProgram("openssl", "ssh-keygen")),
);
const CA = ["basicConstraints=critical,CA:TRUE", "keyUsage=keyCertSign"];
const LEAF = "basicConstraints=CA:FALSE";
const P256 = "ec -pkeyopt ec_paramgen_curve:P-256";
let mesh: RuleMesh;

const sh = (line: string) =>
  execFileSync("sh", ["-c", line], { cwd: mesh.directory, stdio: "pipe" });
const read = (name: string): string => readFileSync(mesh.path(name), "utf8");

/** Writes NAME.key and NAME.pem, which has the issuers' certificates too. */
function x509(name: string, issuer: string, extensions: readonly string[], key = P256): void {
  const by = issuer && `-CA ${issuer}.pem -CAkey ${issuer}.key`;
  const added = extensions.map((one) => `-addext ${one}`).join(" ");
  sh(
    `openssl req -x509 -config /dev/null -newkey ${key} -nodes -keyout ${name}.key -out ${name}.pem -subj /O=Acme/CN=${name} -days 1 ${by} ${added}`,
  );
  if (issuer) sh(`cat ${issuer}.pem >>${name}.pem`);
}
const joinX509 = (name: string, disk = name) =>
  mesh.join(disk, [
    "--certificate",
    mesh.path(`${name}.pem`),
    "--key",
    mesh.path(`${name}.key`),
    "--name",
    `x-${name}`,
  ]);

function ssh(name: string, ca: string, type = "ed25519", options = `-h -n ${name}.db.test`): void {
  sh(
    `ssh-keygen -q -N '' -t ${type} -f ${name} && ssh-keygen -q -s ${ca} -I ${name} ${options} ${name}.pub`,
  );
}
const joinSsh = (name: string, disk = `${name}.disk`, more: string[] = []) =>
  mesh.join(disk, ["--certificate", mesh.path(`${name}-cert.pub`), "--name", `s-${name}`, ...more]);

beforeAll(async () => {
  mesh = await RuleMesh.start();
  x509("root", "", CA);
  for (const name of ["machines", "people"]) x509(name, "root", CA);
  await mesh.rule(
    "x",
    `--method x509 --ca-file ${mesh.path("machines.pem")} --claim organization=Acme`,
  );
  for (const type of ["ed25519", "ecdsa", "rsa", "ed25519"].entries())
    sh(`ssh-keygen -q -N '' -t ${type[1]} -f ca${type[0]}`);
  sh("cat ca0.pub ca1.pub ca2.pub >cas");
  await mesh.rule("s", `--method ssh --ca-file ${mesh.path("cas")} --claim name=*.db.test`);
});
afterAll(() => mesh.close());

test("X.509 certificates with keys of ECDSA, RSA and Ed25519 join, also below a further CA", async () => {
  x509("site", "machines", CA);
  x509("ec", "machines", [LEAF, "subjectAltName=DNS:ec.test", "extendedKeyUsage=serverAuth"]);
  x509("rsa", "site", [LEAF], "rsa:2048");
  x509("ed", "machines", [LEAF], "ed25519");
  for (const name of ["ec", "rsa", "ed"])
    expect(await joinX509(name)).toContain(`x-${name} has joined`);
  expect((await mesh.machineOf("x-ec")).evidence).toMatch(
    /^x509 name=ec,ec.test organization=Acme issuer=O=Acme, CN=machines serial=[0-9a-f]+$/,
  );
});

test("X.509 certificates that are not a machine's of the rule's CA are refused", async () => {
  x509("stranger-root", "", CA);
  const cases = [
    ["person", "people", [LEAF], "untrusted_issuer"],
    ["direct", "root", [LEAF], "untrusted_issuer"],
    ["stranger", "stranger-root", [LEAF], "untrusted_issuer"],
    ["below-leaf", "ec", [LEAF], "issuer_is_no_ca"],
    ["sub-ca", "machines", CA, "it is a CA's"],
    ["mail", "machines", [LEAF, "extendedKeyUsage=emailProtection"], "neither for TLS"],
    ["app", "machines", [LEAF, "subjectAltName=URI:spiffe://mesh.test/ns/a/sa/b"], "SPIFFE ID"],
  ] as const;
  for (const [name, issuer, extensions, reason] of cases) {
    x509(name, issuer, extensions);
    expect(await joinX509(name)).toContain(reason);
  }
});

test("a rule's CA file must be complete, and have neither a leaf nor a key", async () => {
  sh("openssl x509 -in machines.pem -out alone.pem");
  const errorOf = async (method: string, file: string) =>
    (
      await mesh.admin(
        `host rule set bad --max-hosts 1 --method ${method} --ca-file ${mesh.path(file)}`,
      )
    ).err;
  expect(await errorOf("x509", "alone.pem")).toContain("it lacks O=Acme, CN=root");
  expect(await errorOf("x509", "ec.pem")).toContain("CN=ec is no CA");
  expect(await errorOf("ssh", "root.pem")).toContain("no public key of OpenSSH");
  expect(await errorOf("ssh", "ca0")).toContain("must not have a private key");
});

test("SSH host certificates join with each type of key and CA", async () => {
  const types = ["ed25519", "ecdsa -b 256", "ecdsa -b 384", "ecdsa -b 521", "rsa -b 2048"];
  for (const [i, type] of types.entries()) {
    ssh(`host${i}`, `ca${i % 3}`, type);
    expect(await joinSsh(`host${i}`)).toContain(`s-host${i} has joined`);
  }
  expect((await mesh.machineOf("s-host0")).evidence).toBe(
    "ssh name=host0.db.test id=host0 serial=0",
  );
});

test("SSH certificates that are not a current host's of the rule's CA are refused", async () => {
  const cases = [
    ["user", "ca0", "-n a.db.test", "a user's certificate"],
    ["foreign", "ca3", "-h -n a.db.test", "no rule's CA has signed"],
    ["expired", "ca0", "-h -n a.db.test -V -2d:-1d", "has expired"],
    ["early", "ca0", "-h -n a.db.test -V +1d:+2d", "not valid yet"],
    ["anyone", "ca0", "-h", "no principal"],
    ["critical", "ca0", "-h -n a.db.test -O critical:x=y", "critical options"],
    ["sha1", "ca2", "-h -n a.db.test -t ssh-rsa", "no rule's CA has signed"],
    ["web", "ca0", "-h -n a.web.test", "no rule admits the evidence ssh name=a.web.test"],
  ] as const;
  for (const [name, ca, options, reason] of cases) {
    ssh(name, ca, "ed25519", options);
    expect(await joinSsh(name)).toContain(reason);
  }
});

test("a public certificate is useless without its key, and a copied key gets a clear answer", async () => {
  expect(await joinSsh("host0", "thief", ["--key", mesh.path("foreign")])).toContain(
    "has not signed this challenge",
  );
  sh("ssh-keygen -q -s ca1 -I renewed -h -n host0.db.test host0.pub");
  expect(await joinSsh("host0", "clone")).toMatch(
    /joined as s-host0[\s\S]*A clone needs a certificate/,
  );
});

test("a host whose certificate cannot be renewed replaces itself with its join key", async () => {
  cpSync(mesh.path("ec"), mesh.path("before"), { recursive: true });
  const before = JSON.parse(read("ec/host.json"));
  sh("rm ec/host.json");
  expect(await joinX509("ec")).toContain("x-ec has joined");
  expect(JSON.parse(read("ec/host.json")).joinedAtMs).toBeGreaterThan(before.joinedAtMs);
  expect(await joinX509("ec", "before")).toContain("lacks that join's key");
});

test("no mutant of an X.509 chain or its signature admits another machine", async () => {
  writeFileSync(
    mesh.path("short.pem"),
    read("rsa.pem")
      .split(/(?<=END CERTIFICATE-----)/, 2)
      .join(""),
  );
  const valid = x509Signature("bound", mesh.path("short.pem"), mesh.path("rsa.key"));
  if (valid.method !== "x509") throw new Error(valid.method);
  const rule = { name: "x", method: "x509", ca: read("machines.pem"), claims: {} } as const;
  await expectMutantsRejected(rule, valid, { binding: "bound" }, (change, choice) => ({
    ...valid,
    signature: choice % 3 === 2 ? inBase64(valid.signature, change) : valid.signature,
    chain: valid.chain.map((pem, i) =>
      i === choice % 3
        ? writePem(change(Buffer.from(readPem(pem, "CERTIFICATE") ?? [])), "CERTIFICATE")
        : pem,
    ),
  }));
});

test("no mutant of an SSH certificate or its signature admits another machine", async () => {
  const rule = { name: "s", method: "ssh", ca: read("cas"), claims: {} } as const;
  for (const name of ["host0", "host2", "host4"]) {
    const valid = await sshSignature("bound", {}, mesh.path(`${name}-cert.pub`));
    if (valid.method !== "ssh") throw new Error(valid.method);
    await expectMutantsRejected(rule, valid, { binding: "bound" }, (change, choice) => {
      const part = choice % 2 === 0 ? "certificate" : "signature";
      return { ...valid, [part]: inBase64(valid[part], change) };
    });
  }
});
