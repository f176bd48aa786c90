// Parses the q-values of a header such as Accept or Accept-Encoding (RFC 9110 12.4.2).

const WEIGHT = /^q=(0(?:\.\d{0,3})?|1(?:\.0{0,3})?)$/;

/**
 * Returns the weight of each name, in lower case. Skips an element with a malformed weight, and
 * ignores other parameters. Of a repeated name, the last counts. The caller bounds the length.
 */
export function readWeights(header: string): Map<string, number> {
  const weights = new Map<string, number>();
  for (const element of header.toLowerCase().split(",")) {
    const [name = "", ...parameters] = element.split(";").map((part) => part.trim());
    const weight = WEIGHT.exec(parameters.find((part) => part.startsWith("q=")) ?? "q=1");
    if (weight !== null) weights.set(name, Number(weight[1]));
  }
  return weights;
}
