// Gets a cloud instance's evidence from its metadata service. It obeys the endpoint variables of the
// clouds' SDKs. Every function throws an Error that names the failed step.

import { createHmac } from "node:crypto";
import type { Evidence } from "#agent/api/messages/attestation.ts";
import {
  GET_CALLER_IDENTITY,
  STS_BINDING_HEADER,
  STS_CONTENT_TYPE,
  type StsEndpoint,
  stsEndpointOf,
  stsField,
} from "#agent/api/session/attestation.ts";
import { messageOf } from "#agent/base/errors.ts";
import { tryParseJson } from "#agent/base/format/json.ts";
import { httpRequest, targetOf } from "#agent/io/http-client.ts";
import { sha256Hex } from "#agent/io/sha256.ts";

export type Environment = { readonly [name: string]: string | undefined };
type Headers = Readonly<Record<string, string>>;

const LIMITS = { timeoutMs: 5_000, bytesMax: 65_536 };

/** Never through a proxy, which would answer with its own machine's identity. */
async function readMetadata(url: URL, headers: Headers, method = "GET"): Promise<string> {
  const { peer, path } = targetOf(url);
  const request = { peer: { ...peer, isDirect: true as const }, path, headers, method };
  const response = await httpRequest(request, LIMITS).catch(messageOf);
  if (typeof response !== "string" && response.status === 200)
    return response.body.toString().trim();
  const reason = typeof response === "string" ? response : `status ${response.status}`;
  throw new Error(`the metadata service failed at ${url.origin}${url.pathname}: ${reason}`);
}

export async function googleToken(binding: string, env: Environment): Promise<Evidence> {
  const host = env["GCE_METADATA_HOST"] || "metadata.google.internal";
  const url = new URL(
    `http://${host}/computeMetadata/v1/instance/service-accounts/default/identity`,
  );
  url.search = `${new URLSearchParams({ audience: binding, format: "full" })}`;
  return { method: "gcp", token: await readMetadata(url, { "metadata-flavor": "Google" }) };
}

interface Credentials {
  readonly AccessKeyId: string;
  readonly SecretAccessKey: string;
  readonly Token: string;
}

/** IMDSv2. Credentials in the environment are ignored, because they are not the instance's. */
async function openInstance(env: Environment) {
  if (env["AWS_EC2_METADATA_DISABLED"]?.toLowerCase() === "true")
    throw new Error("AWS_EC2_METADATA_DISABLED forbids the metadata service");
  const isIpv6 = env["AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE"]?.toLowerCase() === "ipv6";
  const base =
    env["AWS_EC2_METADATA_SERVICE_ENDPOINT"] ||
    (isIpv6 ? "http://[fd00:ec2::254]" : "http://169.254.169.254");
  const ttl = { "x-aws-ec2-metadata-token-ttl-seconds": "60" };
  const token = await readMetadata(new URL("/latest/api/token", base), ttl, "PUT");
  const read = (path: string) =>
    readMetadata(new URL(`/latest/meta-data/${path}`, base), { "x-aws-ec2-metadata-token": token });
  const role = await read("iam/security-credentials/");
  const found = tryParseJson(await read(`iam/security-credentials/${role}`)) as Credentials | null;
  if (!found?.AccessKeyId || !found.SecretAccessKey || !found.Token)
    throw new Error("the metadata service has no credentials of an instance role");
  return { credentials: found, read };
}

/** Signs the call, which the config server then sends. */
export async function awsCall(
  binding: string,
  sts: StsEndpoint | undefined,
  env: Environment,
  nowMs: number,
): Promise<Evidence> {
  if (sts === undefined) throw new Error("the config server named no endpoint of STS");
  const { credentials } = await openInstance(env);
  const extra = { [STS_BINDING_HEADER]: binding };
  const signed = signStsCall(sts, GET_CALLER_IDENTITY, extra, credentials, nowMs);
  const { authorization, "x-amz-date": date } = signed;
  return { method: "aws", authorization, date, sessionToken: credentials.Token };
}

export async function awsToken(
  binding: string,
  env: Environment,
  nowMs: number,
): Promise<Evidence> {
  const { credentials, read } = await openInstance(env);
  const sts = stsEndpointOf(env["AWS_REGION"] || (await read("placement/region")), env);
  const body = `${new URLSearchParams({
    Action: "GetWebIdentityToken",
    Version: "2011-06-15",
    "Audience.member.1": binding,
    SigningAlgorithm: "RS256",
    DurationSeconds: "300",
  })}`;
  const headers = signStsCall(sts, body, {}, credentials, nowMs);
  const request = { ...targetOf(new URL(sts.url)), method: "POST", headers, body };
  const response = await httpRequest(request, LIMITS);
  const xml = response.body.toString();
  const token = stsField(xml, "WebIdentityToken");
  if (token !== undefined) return { method: "aws-web-identity", token };
  throw new Error(
    `${sts.url} gave no web identity token: ${stsField(xml, "Code") ?? response.status}`,
  );
}

/** AWS Signature Version 4, for a POST without a query. `extra` must sort after AWS' headers. */
function signStsCall(
  { url, region }: StsEndpoint,
  body: string,
  extra: Headers,
  { AccessKeyId, SecretAccessKey, Token }: Credentials,
  nowMs: number,
) {
  const { host, pathname } = new URL(url);
  const date = new Date(nowMs).toISOString().replace(/[-:]|\.\d+/g, "");
  const headers = {
    "content-type": STS_CONTENT_TYPE,
    host,
    "x-amz-date": date,
    "x-amz-security-token": Token,
    ...extra,
  };
  const names = Object.keys(headers).join(";");
  const lines = Object.entries(headers).map(([name, value]) => `${name}:${value}`);
  const canonical = ["POST", pathname, "", ...lines, "", names, sha256Hex(body)].join("\n");
  const scope = [date.slice(0, 8), region, "sts", "aws4_request"];
  const text = ["AWS4-HMAC-SHA256", date, scope.join("/"), sha256Hex(canonical)].join("\n");
  const signature = [...scope, text].reduce<Buffer>(
    (key, part) => createHmac("sha256", key).update(part).digest(),
    Buffer.from(`AWS4${SecretAccessKey}`),
  );
  const authorization = `AWS4-HMAC-SHA256 Credential=${AccessKeyId}/${scope.join("/")}, SignedHeaders=${names}, Signature=${signature.toString("hex")}`;
  return { ...headers, authorization };
}
