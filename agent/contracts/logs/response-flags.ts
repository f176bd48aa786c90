// Converts the response flags of an access log to Envoy's attribute `response.flags`.

/** In the order of their bits in Envoy's CoreResponseFlag. */
const FLAGS =
  "LH UH UT LR UR UF UC UO NR DI FI RL UAEX RLSE DC URX SI IH DPE UMSDR RFCF NFCF DT UPE NC OM DF".split(
    " ",
  );
const OTHER_FLAG = 2 ** 30;

/** `flags` is a list such as `UF,URX`, or `-`. */
export const flagBits = (flags: string): number =>
  flags === "-"
    ? 0
    : flags
        .split(",")
        .reduce(
          (bits, flag) => bits | (FLAGS.includes(flag) ? 1 << FLAGS.indexOf(flag) : OTHER_FLAG),
          0,
        );
