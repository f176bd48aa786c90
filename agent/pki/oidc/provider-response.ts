// Normalizes an OpenID provider's JSON before openid-client validates it. The library rejects a
// response for any malformed field, also one that a login never reads, such as `scope`.
import { isMapping, type Mapping } from "#agent/api/schema/document.ts";
import { parseExternalJson } from "#agent/base/format/external-json.ts";

/**
 * Omits null members, empty strings at the top level, and the unused fields of a token response.
 * Returns any body but a JSON object unchanged. The ID token is signed, and is never changed.
 */
export function normalizedBody(body: Buffer): Buffer {
  try {
    const json = parseExternalJson(JSON.stringify(JSON.parse(body.toString(), keepDigits)));
    return isMapping(json) ? Buffer.from(JSON.stringify(usedFields(json))) : body;
  } catch {
    return body; // such as UserInfo in a JWT
  }
}

/** The library would round an integer above 2^53, and so give two users one id. It becomes a string. */
function keepDigits(_name: string, value: unknown, context?: { source: string }): unknown {
  return Number.isInteger(value) && !Number.isSafeInteger(value) ? context?.source : value;
}

function usedFields(json: Mapping): Mapping {
  const fields = Object.fromEntries(Object.entries(json).filter(([, value]) => value !== ""));
  const { access_token, token_type, id_token, refresh_token, expires_in, device_code, interval } =
    fields;
  // RFC 6749 5.1.
  if (access_token !== undefined && token_type !== undefined)
    return {
      access_token,
      token_type,
      id_token,
      refresh_token: typeof refresh_token === "string" ? refresh_token : undefined,
      expires_in:
        Number.isFinite(Number(expires_in)) && Number(expires_in) > 0
          ? Number(expires_in)
          : undefined,
    };
  if (device_code === undefined) return fields;
  // RFC 8628 3.2. The library requires `expires_in`, but the login's handle has its own expiry.
  return {
    ...fields,
    expires_in: 0,
    interval: Number(interval) > 0 ? Number(interval) : undefined,
  };
}
