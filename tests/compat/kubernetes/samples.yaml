# One object of each kind that Kubernetes 1.38 stores, with all APIs enabled, except for the kinds that the control plane creates
# itself. objects.rs fills in the words that start with `$`.
apiVersion: v1
kind: Pod
metadata: {name: sample, labels: {app: web}}
spec:
  priorityClassName: system-node-critical
  terminationGracePeriodSeconds: 0
  securityContext: {runAsUser: 0, supplementalGroups: [0, 4000]}
  tolerations: [{operator: Exists, effect: NoExecute, tolerationSeconds: -1}]
  containers:
  - name: main
    image: nginx:1.16-alpine
    args: ["", "-", "--port=80", "a: b"]
    ports: [{name: http, containerPort: 80}]
    env: [{name: CPU, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}]
    envFrom: [{configMapRef: {name: sample, optional: false}}]
    resources: {requests: {cpu: 0.25, memory: 1.5Gi}, limits: {cpu: 1, memory: 2e9}}
    livenessProbe: {httpGet: {port: http}}
    readinessProbe: {tcpSocket: {port: 80}}
  volumes: [{name: scratch, emptyDir: {sizeLimit: 64Mi}}, {name: empty, emptyDir: {}}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: sample}
binaryData: {bytes: AP8Q, none: ""}
data:
  a10: "no"
  a9: "1_000"
  a09: "12:30"
  A_: "2026-1-2"
  "1": "0x1F"
  "true": "12e4567"
  empty: ""
  html: <a href='x'>&amp;</a>
  controls: "\e[2J\0\b\f\t\r"
  unicode: "größe 木 \U0001F353"
  script: "#!/bin/sh\n\n  echo a\n"
  indented: "  a\nb"
  blank-end: "a\n\n"
  space-end: "a \nb"
  plain: one two three four five six seven eight nine ten eleven twelve thirteen fourteen  fifteen sixteen seventeen
  single: "one: it's two three four five six seven eight nine ten eleven twelve thirteen fourteen fifteen sixteen "
  double: "one\ttwo three four five six seven eight nine ten eleven twelve thirteen fourteen   fifteen sixteen"
---
apiVersion: v1
kind: Secret
metadata: {name: sample}
stringData: {password: sample, empty: ""}
---
apiVersion: v1
kind: Service
metadata: {name: sample}
spec: {selector: {app: web}, ports: [{name: a, port: 80, targetPort: http}, {name: b, port: 81}]}
---
apiVersion: v1
kind: PodTemplate
metadata: {name: sample}
template: {metadata: {labels: {app: template}}, spec: {containers: [{name: main, image: web}]}}
---
apiVersion: v1
kind: ReplicationController
metadata: {name: sample}
spec:
  template: {metadata: {labels: {app: rc}}, spec: {containers: [{name: main, image: web}]}}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: sample, namespace: kube-public}
spec: {hard: {pods: "100"}}
---
apiVersion: v1
kind: LimitRange
metadata: {name: sample, namespace: kube-public}
spec: {limits: [{type: Container, max: {cpu: "4"}}]}
---
apiVersion: v1
kind: Node
metadata: {name: sample}
spec: {podCIDR: 10.244.0.0/24, unschedulable: true}
status: {capacity: {cpu: "4", memory: 948204Ki}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: sample}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /data}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: sample}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: events.k8s.io/v1
kind: Event
metadata: {name: sample}
eventTime: "2026-01-02T03:04:05.000600Z"
regarding: {kind: Pod, namespace: default, name: sample}
type: Normal
reason: Sampled
action: Sample
reportingController: example.com/sample
reportingInstance: one
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: sample}
spec:
  selector: {matchLabels: {app: deployment}}
  template: {metadata: {labels: {app: deployment}}, spec: {containers: [{name: main, image: web}]}}
---
apiVersion: apps/v1
kind: ReplicaSet
metadata: {name: sample}
spec:
  selector: {matchLabels: {app: replicaset}}
  template: {metadata: {labels: {app: replicaset}}, spec: {containers: [{name: main, image: web}]}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: sample}
spec:
  selector: {matchLabels: {app: statefulset}}
  template: {metadata: {labels: {app: statefulset}}, spec: {containers: [{name: main, image: web}]}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: sample}
spec:
  selector: {matchLabels: {app: daemonset}}
  template: {metadata: {labels: {app: daemonset}}, spec: {containers: [{name: main, image: web}]}}
---
apiVersion: apps/v1
kind: ControllerRevision
metadata: {name: sample}
revision: 1
data: {spec: {$patch: replace, ratio: 0.5}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: sample}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: sample}
  maxReplicas: 2
  metrics: [{type: Resource, resource: {name: memory, target: {type: AverageValue, averageValue: 100Mi}}}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: sample}
spec:
  template: {metadata: {labels: {app: job}}, spec: {restartPolicy: Never, containers: [{name: main, image: web}]}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: sample}
spec:
  schedule: "*/5 0 1 1 *"
  jobTemplate: {spec: {template: {metadata: {labels: {app: cron}}, spec: {restartPolicy: Never, containers: [{name: main, image: web}]}}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: sample}
spec: {minAvailable: 50%, selector: {}}
---
apiVersion: certificates.k8s.io/v1
kind: CertificateSigningRequest
metadata: {name: sample}
spec: {signerName: example.com/sample, usages: [client auth], request: $REQUEST_PEM}
---
apiVersion: certificates.k8s.io/v1
kind: ClusterTrustBundle
metadata: {name: sample}
spec: {trustBundle: $CA}
---
apiVersion: certificates.k8s.io/v1
kind: PodCertificateRequest
metadata: {name: sample}
spec:
  signerName: example.com/sample
  podName: sample
  podUID: 00000000-0000-4000-8000-000000000001
  serviceAccountName: default
  serviceAccountUID: 00000000-0000-4000-8000-000000000001
  nodeName: sample
  nodeUID: 00000000-0000-4000-8000-000000000001
  stubPKCS10Request: $REQUEST_DER
---
apiVersion: coordination.k8s.io/v1beta1
kind: LeaseCandidate
metadata: {name: sample}
spec: {leaseName: sample, binaryVersion: 1.2.3, emulationVersion: 1.2.3, strategy: OldestEmulationVersion}
---
apiVersion: lifecycle.k8s.io/v1alpha1
kind: EvictionRequest
metadata: {name: sample}
spec: {target: {pod: {name: absent, uid: 00000000-0000-4000-8000-000000000001}}, requester: example.com/sample, intent: Eviction}
---
apiVersion: lifecycle.k8s.io/v1alpha1
kind: Eviction
metadata: {name: sample}
spec: {target: {pod: {name: absent, uid: 00000000-0000-4000-8000-000000000001}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: sample}
spec: {rules: [{http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: sample, port: {number: 80}}}}]}}]}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: sample}
spec: {controller: example.com/sample}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: sample}
spec: {podSelector: {}, ingress: [{}, {ports: [{port: http}, {port: 80, endPort: 90}]}]}
---
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata: {name: sample}
handler: runc
overhead: {podFixed: {cpu: 10m}}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: sample}
provisioner: example.com/sample
allowVolumeExpansion: false
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttachment
metadata: {name: sample}
spec: {attacher: example.com, nodeName: absent, source: {persistentVolumeName: sample}}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata: {name: sample}
driverName: example.com
parameters: {iops: "500"}
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: sample}
spec: {tokenRequests: [{audience: ""}]}
---
apiVersion: storage.k8s.io/v1
kind: CSINode
metadata: {name: sample}
spec: {}
---
apiVersion: storage.k8s.io/v1
kind: CSIStorageCapacity
metadata: {name: sample}
storageClassName: sample
capacity: 32G
---
apiVersion: storagemigration.k8s.io/v1
kind: StorageVersionMigration
metadata: {name: sample}
spec: {resource: {group: example.com, resource: absents}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: sample}
webhooks:
- {name: sample.example.com, sideEffects: None, admissionReviewVersions: [v1], clientConfig: {service: {namespace: default, name: a}}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: sample}
webhooks:
- {name: sample.example.com, sideEffects: None, admissionReviewVersions: [v1], clientConfig: {service: {namespace: default, name: a}}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: sample}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [example.com], apiVersions: ["*"], operations: [CREATE], resources: [absents]}]}
  validations: [{expression: 1 < 2 && true}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: sample}
spec: {policyName: sample, validationActions: [Warn]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: sample}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [example.com], apiVersions: ["*"], operations: [CREATE], resources: [absents]}]}
  reinvocationPolicy: Never
  mutations: [{patchType: JSONPatch, jsonPatch: {expression: "[JSONPatch{op: 'remove', path: '/spec'}]"}}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: sample}
spec: {policyName: sample}
---
apiVersion: scheduling.k8s.io/v1beta1
kind: Workload
metadata: {name: sample}
spec: {podGroupTemplates: [{name: all, schedulingPolicy: {gang: {minCount: 2}}}]}
---
apiVersion: scheduling.k8s.io/v1beta1
kind: PodGroup
metadata: {name: sample}
spec: {workloadRef: {workloadName: sample, templateName: all}, schedulingPolicy: {basic: {}}}
---
apiVersion: scheduling.k8s.io/v1alpha3
kind: CompositePodGroup
metadata: {name: sample}
spec: {workloadRef: {workloadName: sample, templateName: all}, schedulingPolicy: {basic: {}}}
---
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: sample}
spec: {config: [{opaque: {driver: example.com, parameters: {clock: 1.5, modes: [a, null]}}}]}
---
apiVersion: resource.k8s.io/v1
kind: DeviceTaintRule
metadata: {name: sample}
spec: {taint: {key: example.com/hot, effect: NoSchedule}}
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaim
metadata: {name: sample}
spec: {devices: {requests: [{name: camera, exactly: {deviceClassName: sample}}]}}
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
metadata: {name: sample}
spec: {spec: {devices: {requests: [{name: camera, exactly: {deviceClassName: sample}}]}}}
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata: {name: sample}
spec:
  driver: example.com
  nodeName: sample
  pool: {name: sample, resourceSliceCount: 1}
  devices: [{name: camera, attributes: {index: {int: 0}, wide: {bool: false}}, capacity: {memory: {value: 1Gi}}}]
---
apiVersion: resource.k8s.io/v1alpha3
kind: ResourcePoolStatusRequest
metadata: {name: sample}
spec: {driver: example.com}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: backups.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Backup, plural: backups}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec: {type: object, x-kubernetes-preserve-unknown-fields: true}
          ratio: {type: number, minimum: 0, maximum: 1000000, multipleOf: 0.25, default: 0.5}
          days: {type: array, items: {type: string, enum: [mon, tue]}}
          tags: {type: object, additionalProperties: {type: string}}
          any: {type: object, additionalProperties: true}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: boards.example.com}
spec:
  group: example.com
  scope: Cluster
  names: {kind: Board, plural: boards}
  versions:
  - name: v1
    served: true
    storage: true
    schema: &board {openAPIV3Schema: {type: object, properties: {model: {type: string}}}}
    subresources: {status: {}}
    selectableFields: [{jsonPath: .model}]
    additionalPrinterColumns: [{name: Model, type: string, jsonPath: .model}]
  - {name: v2, served: false, storage: false, schema: *board, subresources: {status: {}}, selectableFields: [{jsonPath: .model}]}
  conversion:
    strategy: Webhook
    webhook: {conversionReviewVersions: [v1], clientConfig: {service: {namespace: default, name: a}}}
