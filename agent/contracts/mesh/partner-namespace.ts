// The namespace of a partner's workloads in telemetry. No namespace of the mesh has a dot.

const SUFFIX = ".partner";

export const partnerNamespace = (partner: string): string => `${partner}${SUFFIX}`;

export const isPartnerNamespace = (namespace: string): boolean => namespace.endsWith(SUFFIX);
