# Logs every request as JSON to a file. Failed and slow requests also go to the host's syslog. See docs/tasks/logs.md.
# A mesh has one MeshConfig, so merge this one into yours if you have one.
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec:
  extensionProviders:
    - name: file
      envoyFileAccessLog:
        path: /var/log/ironmesh-agent/access.log
        logFormat: { labels: {} }
        rotation: { maxMegabytes: 100, maxFiles: 5 }
    - name: syslog
      syslog:
        logFormat:
          text: '%DOWNSTREAM_PEER_URI_SAN% "%REQ(:METHOD)% %PATH(NQ)%" %RESPONSE_CODE% %RESPONSE_FLAGS% %DURATION%'
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: { name: mesh, namespace: istio-system }
spec:
  accessLogging:
    - providers: [{ name: file }]
    - providers: [{ name: syslog }]
      filter: { expression: "ironmesh.failed || request.duration > duration('1s')" }
