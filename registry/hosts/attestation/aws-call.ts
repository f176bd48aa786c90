// Verifies an instance's role by sending its signed GetCallerIdentity call to AWS STS. The host
// supplies only three header values. The server chooses the URL, the body and the binding's header.

import type { Evidence } from "#agent/api/messages/attestation.ts";
import {
  GET_CALLER_IDENTITY,
  STS_BINDING_HEADER,
  STS_CONTENT_TYPE,
  stsField,
} from "#agent/api/session/attestation.ts";
import { messageOf } from "#agent/base/errors.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { httpRequest, targetOf } from "#agent/io/http-client.ts";
import { isSafeUrl } from "#agent/pki/oidc/provider-fetch.ts";
import {
  type Attested,
  attested,
  awsId,
  type EvidenceFailure,
  type Expectation,
  invalid,
} from "./attested.ts";

/** Shorter than the host's own timeout, so that it learns the reason. */
const LIMITS = { timeoutMs: 8_000, bytesMax: 16_384 };
/** The whole value, so that STS cannot read another list of signed headers than we do. */
const AUTHORIZATION = new RegExp(
  `^AWS4-HMAC-SHA256 Credential=\\w{16,128}/\\d{8}/[a-z0-9-]{1,32}/sts/aws4_request, SignedHeaders=content-type;host;x-amz-date;x-amz-security-token;${STS_BINDING_HEADER}, Signature=[0-9a-f]{64}$`,
);
const INSTANCE_SESSION =
  /^arn:aws[a-z-]*:sts::(\d{12}):assumed-role\/([\w+=,.@-]+)\/(i-[0-9a-f]{8,17})$/;

export async function verifyAwsCall(
  { authorization, date, sessionToken }: Extract<Evidence, { method: "aws" }>,
  { binding }: Expectation,
  stsUrl: string,
): Promise<Result<Attested, EvidenceFailure>> {
  if (!AUTHORIZATION.test(authorization))
    return invalid(`the call's signature must cover ${STS_BINDING_HEADER} and AWS' own headers`);
  const failed = (reason: string) =>
    err({ code: "provider_failed", message: `${stsUrl}: ${reason}` } as const);
  const url = URL.parse(stsUrl);
  if (url === null || !isSafeUrl(url)) return failed("the endpoint of STS must be an https URL");
  const headers = {
    authorization,
    host: url.host,
    "content-type": STS_CONTENT_TYPE,
    "x-amz-date": date,
    "x-amz-security-token": sessionToken,
    [STS_BINDING_HEADER]: binding,
  };
  const request = { ...targetOf(url), method: "POST", headers, body: GET_CALLER_IDENTITY };
  const response = await httpRequest(request, LIMITS).catch(messageOf);
  if (typeof response === "string") return failed(response);
  const xml = response.body.toString();
  if (response.status !== 200) {
    const code = /^\w{1,64}$/.exec(stsField(xml, "Code") ?? "")?.[0];
    const isVerdict = response.status < 429 && code !== undefined && code !== "Throttling";
    return isVerdict
      ? invalid(`STS rejected the call: ${code}`)
      : failed(`${code ?? "status"} ${response.status}`);
  }
  const [, account, role = "", instance = ""] =
    INSTANCE_SESSION.exec(stsField(xml, "Arn") ?? "") ?? [];
  if (account === undefined) return invalid("the caller is not an EC2 instance's role");
  const claims = { account: [account], role: [role], instance: [instance] };
  return ok(attested(awsId(account, instance), claims));
}
