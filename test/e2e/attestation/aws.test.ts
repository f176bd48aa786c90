// Instances join with signed calls, which the real moto verifies as STS does.
import { expect } from "bun:test";
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { awsCall } from "#agent/control/identity/attestation/cloud-evidence.ts";
import {
  evidenceRequest,
  newChallenge,
  sendEvidence,
} from "#test/support/attestation/join-steps.ts";
import { type Instance, startMetadata } from "#test/support/attestation/metadata-service.ts";
import { NO_CLOUD, RuleMesh } from "#test/support/attestation/rule-mesh.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { isSkipped, needsProgram } from "#test/support/base/skip.ts";
import { skipFileIf } from "#test/support/base/skip-file.ts";
import { eventually } from "#test/support/hosts/hosts.ts";

const { afterAll, beforeAll, test } = skipFileIf(
  isSkipped("joins by STS", needsProgram("python3")),
);

/** Creates the roles' sessions, and then makes moto verify every signature. */
const SET_UP = `
import boto3, json, sys, urllib.request
url = sys.argv[1]
client = lambda name: boto3.client(name, endpoint_url=url, region_name="us-east-1", aws_access_key_id="a", aws_secret_access_key="b")
policy = json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "*", "Resource": "*"}]})
found = {}
for role in ["web", "batch"]:
    arn = client("iam").create_role(RoleName=role, AssumeRolePolicyDocument=policy)["Role"]["Arn"]
    client("iam").put_role_policy(RoleName=role, PolicyName="all", PolicyDocument=policy)
    for session in ["i-0000000000000000a", "i-0000000000000000b", "alice"]:
        one = client("sts").assume_role(RoleArn=arn, RoleSessionName=session)["Credentials"]
        found[role + " " + session] = {"AccessKeyId": one["AccessKeyId"], "SecretAccessKey": one["SecretAccessKey"], "Token": one["SessionToken"]}
urllib.request.urlopen(urllib.request.Request(url + "/moto-api/reset-auth", b"0", {"content-type": "text/plain"}))
print(json.dumps(found))
`;
const [A, B] = ["i-0000000000000000a", "i-0000000000000000b"];
let moto: ChildProcess;
let mesh: RuleMesh;
let url: string;
let sessions: Record<string, NonNullable<Instance["credentials"]>>;

const credentialsOf = (session: string) =>
  sessions[session] ?? { AccessKeyId: "", SecretAccessKey: "", Token: "" };
async function join(disk: string, session: string, changed: object = {}) {
  using metadata = await startMetadata({ credentials: { ...credentialsOf(session), ...changed } });
  return await mesh.join(disk, ["--name", `web-${disk}`], metadata.env);
}

beforeAll(async () => {
  const PYTHONPATH = execFileSync("bash", ["test/peers/moto"], { encoding: "utf8" }).trim();
  const env = {
    PATH: process.env["PATH"],
    PYTHONPATH,
    ...NO_CLOUD,
    AWS_EC2_METADATA_DISABLED: "true",
  };
  const port = await freePort();
  url = `http://127.0.0.1:${port}`;
  moto = spawn("python3", ["-m", "moto.server", "-H", "127.0.0.1", "-p", `${port}`], {
    env,
    stdio: "ignore",
  });
  const isUp = () =>
    fetch(`${url}/moto-api/`).then(
      ({ ok }) => ok,
      () => false,
    );
  await eventually("moto listens", isUp, 300_000);
  sessions = JSON.parse(execFileSync("python3", ["-c", SET_UP, url], { env, encoding: "utf8" }));
  mesh = await RuleMesh.start(url);
  await mesh.rule("web", "--method aws --claim account=123456789012 --claim role=web");
});
afterAll(async () => {
  moto.kill();
  await mesh.close();
});

test("an instance of the rule's role joins once, whichever of its users signs", async () => {
  expect(await join("a", `web ${A}`)).toContain("web-a has joined");
  expect(await mesh.machineOf("web-a")).toMatchObject({
    id: `aws:123456789012:${A}`,
    evidence: `aws account=123456789012 role=web instance=${A}`,
  });
  expect(await join("user", `web ${A}`)).toContain("lacks that join's key");
});

test("a wrong secret, another role and a person's session are refused", async () => {
  expect(await join("b", `web ${B}`, { SecretAccessKey: "wrong" })).toContain(
    "STS rejected the call: SignatureDoesNotMatch",
  );
  expect(await join("b", `batch ${B}`)).toContain(
    "no rule admits the evidence aws account=123456789012 role=batch",
  );
  expect(await join("b", "web alice")).toContain("not an EC2 instance's role");
});

test("a call is bound to its challenge, and must sign that header", async () => {
  using metadata = await startMetadata({ credentials: credentialsOf(`web ${B}`) });
  const { body } = await evidenceRequest(mesh.server, (binding) =>
    awsCall(binding, { url, region: "us-east-1" }, metadata.env, Date.now()),
  );
  const outcomeOf = async (request: object) => (await sendEvidence(mesh.server, request)).outcome;
  expect(await outcomeOf({ ...body, challenge: await newChallenge(mesh.server) })).toBe(
    "invalid_evidence",
  );
  const unbound = JSON.parse(JSON.stringify(body).replace(";x-ironmesh-join", ""));
  expect(await outcomeOf(unbound)).toBe("invalid_evidence");
  expect(await outcomeOf(body)).toBe("ok");
});

test("a host learns that the server cannot reach STS", async () => {
  moto.kill();
  await new Promise((resolve) => moto.once("exit", resolve));
  expect(await join("b", `web ${B}`)).toMatch(
    new RegExp(`cannot join at any config server .*${url}`),
  );
});
