// The ACME HTTP-01 challenge, which an ACME server requests from a gateway host before it issues a
// certificate (RFC 8555 8.3).

export const CHALLENGE_PATH = "/.well-known/acme-challenge/";
/** base64url. The token is also used as a file name. */
export const CHALLENGE_TOKEN = /^[A-Za-z0-9_-]{16,128}$/;
