// Fields of the requests that name an OIDC issuer.

import * as z from "zod";
import { isSafeUrl } from "#agent/pki/oidc/provider-fetch.ts";

export const word = z
  .string()
  .regex(/^[\x21-\x7e]{1,512}$/, "must be printable ASCII without spaces");
export const issuerField = word.refine((text) => {
  const url = URL.parse(text);
  return url !== null && isSafeUrl(url) && !/[?#]/.test(text) && url.username + url.password === "";
}, "must be an https URL without query or password");
export const caField = z
  .string()
  .max(262_144)
  .includes("BEGIN CERTIFICATE", "must be certificates in PEM")
  .optional();
