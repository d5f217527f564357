# The objects of the example in docs/undo.md, "Undo a mistake".
apiVersion: v1
kind: List
items:
  - {apiVersion: v1, kind: Namespace, metadata: {name: monitoring}}
  - apiVersion: v1
    kind: Secret
    type: helm.sh/release.v1
    metadata: {name: sh.helm.release.v1.grafana.v1, namespace: monitoring, labels: {name: grafana, owner: helm, status: deployed}}
  - apiVersion: v1
    kind: ConfigMap
    metadata:
      name: grafana
      namespace: monitoring
      labels: {name: grafana}
      annotations: {meta.helm.sh/release-name: grafana, meta.helm.sh/release-namespace: monitoring}
  - {apiVersion: v1, kind: Namespace, metadata: {name: shop}}
  - {apiVersion: v1, kind: Secret, metadata: {name: password, namespace: shop}}
  - {apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop}, spec: {ports: [{port: 80}]}}
  - apiVersion: v1
    kind: PersistentVolume
    metadata: {name: shop}
    spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], persistentVolumeReclaimPolicy: Retain, hostPath: {path: /srv/shop}}
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: data, namespace: shop}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web, namespace: shop}
    spec:
      selector: {matchLabels: {app: web}}
      template: {metadata: {labels: {app: web}}, spec: {containers: [{name: web, image: nginx}]}}
