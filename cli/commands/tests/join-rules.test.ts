// Machines join a real config server by rules, with tokens of the real oidc-provider.
// test/e2e/attestation/ has the methods that need other programs.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { cpSync, existsSync, readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import type { Evidence } from "#agent/api/messages/attestation.ts";
import { argumentsOf } from "#cli/commands/host/attestation-options.ts";
import { deregisterHost } from "#cli/service/deregister.ts";
import { joinDropInText } from "#cli/service/unit-files.ts";
import {
  evidenceRequest,
  newChallenge,
  newKey,
  sendEvidence,
  sendTicket,
} from "#test/support/attestation/join-steps.ts";
import { googleClaims, startMetadata } from "#test/support/attestation/metadata-service.ts";
import { expectMutantsRejected, inBase64 } from "#test/support/attestation/mutations.ts";
import { RuleMesh } from "#test/support/attestation/rule-mesh.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { issuerKey, type OidcIssuer, startIssuer } from "#test/support/security/oidc-issuer.ts";

let mesh: RuleMesh;
let issuer: OidcIssuer;

function tokenOf(claims: Record<string, unknown>, audience: string): Promise<string> {
  issuer.claims = claims;
  return issuer.token("batch", audience);
}
/** Any user of the instance can do this, with a state directory of their own. */
async function joinFrom(instance: number, disk: string, args: string[] = [], project?: string) {
  using metadata = await startMetadata({
    idToken: (audience) => tokenOf(googleClaims(instance, project), audience),
  });
  return await mesh.join(disk, args, metadata.env);
}
const evidenceOf =
  (instance: number) =>
  async (binding: string): Promise<Evidence> => ({
    method: "gcp",
    token: await tokenOf(googleClaims(instance), binding),
  });
const webRule = (more = "") =>
  mesh.rule(
    "web",
    `--method gcp --issuer ${issuer.url} --claim project=shop --claim zone=europe-* --label role=web --service-account web --remove-after 10s${more}`,
  );

beforeAll(async () => {
  [mesh, issuer] = await Promise.all([RuleMesh.start(), startIssuer([await issuerKey("login")])]);
});
afterAll(() => Promise.all([mesh.close(), issuer.stop()]));

test("an instance joins with only the server's address and hash, and the audit log names its evidence", async () => {
  expect(await joinFrom(1, "a")).toContain("the mesh has no join rule");
  await webRule();
  expect(await joinFrom(1, "a", ["--name", "web-a"])).toContain("web-a has joined mesh.test");
  expect(await joinFrom(1, "a")).toContain("web-a is a member already");
  expect((await mesh.admin("host describe web-a")).out).toMatch(
    /role=web[\s\S]*default\/web[\s\S]*web \(rule web\)\s+machine\s+gcp:shop:152986662232931/,
  );
  expect((await mesh.admin("auth audit -o json")).out).toContain(
    "join host web-a to group web by rule web as machine gcp:shop:152986662232931: gcp project=shop instance=152986662232931 zone=europe-west1-b name=vm-1",
  );
  expect((await mesh.admin("host rule list")).out).toContain("web: 1 of 200 hosts");
  expect((await mesh.admin("host token list -o json")).out).toBe("[]");
});

test("an instance of another project is refused, and learns only its own claims", async () => {
  const said = await joinFrom(2, "stranger", [], "other");
  expect(said).toContain("no rule admits the evidence gcp project=other");
  expect(said).not.toContain("shop");
});

test("a rule that names no owner is refused with the field", async () => {
  const { err } = await mesh.admin(
    `host rule set x --max-hosts 1 --method gcp --issuer ${issuer.url} --claim project=s*`,
  );
  expect(err).toMatch(
    /claims.*would admit other people's machines: add --claim project=VALUE without a \*/,
  );
});

test("another user of a member cannot join, not even after the host's removal, but its key can", async () => {
  const refusal =
    /joined as web-a at .* lacks that join's key[\s\S]*machine reset gcp:shop:152986662232931/;
  expect(await joinFrom(1, "user")).toMatch(refusal);
  await mesh.server.pass(120_000);
  expect(await mesh.machineOf("web-a")).toMatchObject({ state: "bound" });
  expect(await joinFrom(1, "user")).toMatch(refusal);
  cpSync(mesh.path("a"), mesh.path("old-copy"), { recursive: true });
  expect(await joinFrom(1, "a", ["--wait"])).toContain("now it has joined mesh.test as web-a");
  expect(await joinFrom(1, "old-copy")).toMatch(refusal);
});

test("one command admits a rebuilt machine, and another keeps a machine out", async () => {
  const { id } = await mesh.machineOf("web-a");
  expect((await mesh.admin(`host machine reset ${id}`)).out).toBe(
    `removed web-a\n${id} may join again`,
  );
  expect(await joinFrom(1, "rebuilt", ["--name", "web-a"])).toContain("web-a has joined");
  expect((await mesh.admin("host remove web-a")).err).toContain(`meshctl host machine block ${id}`);
  await mesh.admin(`host machine block ${id}`);
  expect(await joinFrom(1, "rebuilt")).toContain(`an admin has blocked the machine ${id}`);
  expect((await mesh.admin("host machine reset gcp:shop:0")).err).toContain("no machine");
});

test("a machine that has left joins again without its key", async () => {
  await joinFrom(3, "c", ["--name", "web-c"]);
  expect(await deregisterHost(mesh.path("c"))).toEqual({ is: "deregistered", host: "web-c" });
  expect(await joinFrom(3, "purged")).toContain("web-c has joined");
});

test("a machine whose response was lost repeats its join, and stays one host", async () => {
  const { body, keyPem } = await evidenceRequest(mesh.server, evidenceOf(4));
  const { ticket } = await sendEvidence(mesh.server, body);
  expect(await sendTicket(mesh.server, ticket, "web-d", keyPem)).toBe("ok");
  await joinFrom(4, "d"); // creates the directory
  writeFileSync(mesh.path("d/join-key-next.pem"), keyPem);
  expect(await joinFrom(4, "d", ["--name", "web-other"])).toContain("a member under another name");
  expect(await joinFrom(4, "d")).toContain("web-d has joined");
  expect(await mesh.server.names()).toEqual(["web-c", "web-d"]);
  expect(existsSync(mesh.path("d/join-key-next.pem"))).toBe(false);
});

test("evidence is bound to its challenge, mesh and key, and a challenge admits one host", async () => {
  const { server } = mesh;
  const { body, keyPem } = await evidenceRequest(server, evidenceOf(5));
  const other = await newKey();
  const outcomeOf = async (request: object) => (await sendEvidence(server, request)).outcome;
  expect(await outcomeOf({ ...body, challenge: await newChallenge(server) })).toBe(
    "invalid_evidence",
  );
  expect(await outcomeOf({ ...body, challenge: "AAAA" })).toBe("challenge_expired");
  expect(await outcomeOf({ ...body, publicKey: other.publicKey })).toBe("invalid_evidence");
  const relayed = (await evidenceRequest(server, evidenceOf(5), "0".repeat(64))).body;
  expect(await outcomeOf(relayed)).toBe("wrong_mesh");
  expect(await outcomeOf({ ...relayed, caSha256: body.caSha256 })).toBe("invalid_evidence");
  const { ticket } = await sendEvidence(server, body);
  expect(await sendTicket(server, body.challenge, "web-e", keyPem)).toBe("challenge_expired");
  expect(await sendTicket(server, ticket, "web-e", other.keyPem)).toBe("csr_wrong_key");
  expect(await sendTicket(server, ticket, "db-e", keyPem)).toBe("token_wrong_host");
  expect(await sendTicket(server, ticket, "web-e", keyPem)).toBe("ok");
  await mesh.admin(`host machine reset ${(await mesh.machineOf("web-e")).id}`);
  const again = await sendEvidence(server, body);
  expect(await sendTicket(server, again.ticket, "web-e", keyPem)).toBe("challenge_used");
});

test("a ticket ends with a change of its rule, and no secret opens a rule", async () => {
  const { body, keyPem } = await evidenceRequest(mesh.server, evidenceOf(6));
  const { ticket } = await sendEvidence(mesh.server, body);
  await webRule(" --from 10.0.0.0/8");
  expect(await sendTicket(mesh.server, ticket, "web-f", keyPem)).toBe("token_unknown");
  expect(await joinFrom(6, "f")).toContain("the rule does not admit hosts from this address");
  await webRule();
  const byToken = await mesh.server.join(await mesh.server.token(), "web-f", {
    secret: "rule web",
  });
  expect(byToken.outcome).toBe("token_unknown");
});

test("a machine that two rules admit must name one", async () => {
  await mesh.rule(
    "db",
    `--method gcp --issuer ${issuer.url} --claim project=shop --claim name=*-7`,
  );
  expect(await joinFrom(7, "g")).toMatch(/the rules (web, db|db, web) all admit this machine/);
  expect(await joinFrom(7, "g", ["--rule", "db", "--name", "db-g"])).toContain("db-g has joined");
  expect((await mesh.admin("host rule remove db --remove-hosts")).out).toBe(
    "removed join rule db\nremoved db-g",
  );
});

test("a token of any issuer comes from a file or a command", async () => {
  await mesh.rule(
    "vm",
    `--method oidc --issuer ${issuer.url} --account-claim tenant --claim tenant=acme --machine-claim vm`,
  );
  const file = mesh.path("id-token");
  writeFileSync(file, await tokenOf({ tenant: "acme", vm: "h" }, "an-older-audience"));
  const joined = mesh.join("h", ["--id-token-file", file, "--name", "vm-h"]);
  await eventually("the host names its audience", async () => existsSync(`${file}.audience`));
  const audience = readFileSync(`${file}.audience`, "utf8").trim();
  writeFileSync(file, await tokenOf({ tenant: "acme", vm: "h" }, audience));
  expect(await joined).toContain("vm-h has joined");
  expect(await mesh.join("i", ["--id-token-command", `cat ${file}`])).toContain('"aud" claim');
  const command = `echo $IRONMESH_AUDIENCE >${file}.asked; until [ -e ${file}.new ]; do sleep 0.02; done; cat ${file}`;
  const second = mesh.join("i", ["--id-token-command", command, "--name", "vm-i"]);
  const asked = () => (existsSync(`${file}.asked`) ? readFileSync(`${file}.asked`, "utf8") : "");
  await eventually("the command runs", async () => asked().endsWith("\n"));
  writeFileSync(file, await tokenOf({ tenant: "acme", vm: "i" }, asked().trim()));
  writeFileSync(`${file}.new`, "");
  expect(await second).toContain("vm-i has joined");
});

test("an EC2 instance joins with a web identity token, and a role without an instance does not", async () => {
  // moto has no GetWebIdentityToken, and oidc-provider always sets `sub` to the client.
  const { SignJWT } = await import("jose");
  const key = await issuerKey("login");
  let session: object = { aws_account: "123456789012" };
  const sts = createServer(async (request, response) => {
    const audience = new URLSearchParams(await text(request)).get("Audience.member.1") ?? "";
    const token = await new SignJWT({ "https://sts.amazonaws.com/": session })
      .setProtectedHeader({ alg: "RS256", kid: "login" })
      .setIssuer(issuer.url)
      .setSubject("arn:aws:iam::123456789012:role/team/api")
      .setAudience(audience)
      .setIssuedAt()
      .setExpirationTime("5m")
      .sign(key);
    response.end(`<Result><WebIdentityToken>${token}</WebIdentityToken></Result>`);
  });
  await new Promise<void>((resolve) => sts.listen(0, "127.0.0.1", resolve));
  using _ = { [Symbol.dispose]: () => void sts.close() };
  using metadata = await startMetadata({
    credentials: { AccessKeyId: "a", SecretAccessKey: "b", Token: "c" },
  });
  const env = {
    ...metadata.env,
    AWS_ENDPOINT_URL_STS: `http://127.0.0.1:${(sts.address() as AddressInfo).port}`,
  };
  await mesh.rule(
    "api",
    `--method aws-web-identity --issuer ${issuer.url} --claim account=123456789012 --claim role=api`,
  );
  expect(await mesh.join("j", [], env)).toMatch(
    /aws-web-identity: .*not that of an EC2 instance's role; gcp: .*status 404; oidc: it needs/,
  );
  session = {
    ec2_source_instance_arn: "arn:aws:ec2:eu-west-1:123456789012:instance/i-0123456789abcdef0",
  };
  expect(await mesh.join("j", ["--name", "api-j"], env)).toContain("api-j has joined");
  expect((await mesh.machineOf("api-j")).id).toBe("aws:123456789012:i-0123456789abcdef0");
});

test("no mutant of a token admits another machine", async () => {
  const token = await tokenOf(googleClaims(8), "bound");
  const rule = { name: "any", method: "gcp", issuer: issuer.url, claims: {} } as const;
  await expectMutantsRejected(
    rule,
    { method: "gcp", token },
    { binding: "bound" },
    (change, choice) => ({
      method: "gcp",
      token: token
        .split(".")
        .map((part, i) => (i === choice % 3 ? inBase64(part, change, "base64url") : part))
        .join("."),
    }),
  );
});

test.each([
  ["--rule web", "needs --server"],
  ["--server http://a --ca-sha256 0", "must be an https URL"],
  ["--server https://a", "needs --ca-sha256"],
  ["- --server https://a", "takes no token"],
  [
    `--server https://a --ca-sha256 ${"0".repeat(64)} --method tpm --certificate c.pem`,
    "different methods: tpm, x509",
  ],
])("join %s is a usage error", async (line, message) => {
  const { exitCode, err } = await meshctl(["join", ...line.split(" ")]);
  expect(err).toContain(message);
  expect(exitCode).toBe(2);
});

test("the join unit gets its options in systemd's quoting", () => {
  const args = argumentsOf({
    servers: ["https://a"],
    caSha256: "0",
    idTokenCommand: 'get "$X" 1%',
  });
  expect(joinDropInText("/usr/bin/meshctl", args)).toContain(
    'ExecStart=/usr/bin/meshctl join --wait "--server=https://a" "--ca-sha256=0" "--id-token-command=get \\"$$X\\" 1%%"\n',
  );
});
