apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: taskq
  labels: &labels
    app.kubernetes.io/name: taskq
    app.kubernetes.io/component: node
spec:
  serviceName: taskq-peers
  replicas: 3
  selector:
    matchLabels: *labels
  # At once: a node waits for the others before it is ready, so one after the other would wait for
  # ever. (Also, only so is a pod that cannot start replaced when its settings are rolled back.)
  podManagementPolicy: Parallel
  # One after the other, the next when the one before is ready again; whether pods of a lower number
  # are ready is not looked at.
  updateStrategy:
    type: RollingUpdate
  # Not to be relied upon: Kubernetes 1.27 to 1.33 heed it only where pods are started one by one
  # (kubernetes#119234).
  minReadySeconds: 5
  # Tasks outlive the StatefulSet and what it is scaled to.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  template:
    metadata:
      labels: *labels
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # preStop (3 s), handing over the lead (at most 5 s), the state to disk.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: *labels
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: *labels
      containers:
        - name: taskq
          image: taskq
          args: [tq-broker, --config, /etc/taskq/taskq.yaml]
          # `kubectl describe pod` then shows why a node did not start.
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # taskq-0, taskq-1 ...: the pod's name is the node's.
            - name: TASKQ_RAFT__NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: TASKQ_RAFT__ADVERTISE
              value: $(TASKQ_RAFT__NODE_ID).taskq-peers:6380
            # What clients are told; they may be in another namespace.
            - name: TASKQ_BROKER__ADVERTISE
              value: $(TASKQ_RAFT__NODE_ID).taskq-peers.$(POD_NAMESPACE).svc:6379
            # Sets raft.discovery.
            - name: TASKQ_DISCOVERY
              value: taskq-discovery:6380
          ports:
            - name: client
              containerPort: 6379
            - name: rest
              containerPort: 8080
            - name: grpc
              containerPort: 9090
            - name: raft
              containerPort: 6380
            - name: monitoring
              containerPort: 9091
          # As long as the log is read and a lost disk is healed: ten minutes.
          startupProbe:
            httpGet:
              path: /startupz
              port: monitoring
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 600
          # Dead is only a node that is wedged; one without a quorum, or that heals, is not.
          livenessProbe:
            httpGet:
              path: /livez
              port: monitoring
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 6
            # One that is wedged does not use its grace.
            terminationGracePeriodSeconds: 10
          # A member with a full disk still votes, and a pod that is not ready may always be evicted.
          readinessProbe:
            httpGet:
              path: /readyz?exclude=disk
              # A rollout waits until the restarted member could take over.
              httpHeaders:
                - {name: Taskq-Require, value: caught-up}
              port: monitoring
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 4
          lifecycle:
            # SIGURG tells the other members not to rely on this one any more. New connections come
            # until all machines have heard that this pod goes. Then SIGTERM comes, at which the node
            # hands the lead over, lets requests end and stops.
            preStop:
              exec:
                command: [sh, -c, kill -URG 1; sleep 3]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 500m
              memory: 512Mi
            # No limit for the processor: a leader that is held back for 0.1 s at a time falls
            # silent.
            limits:
              memory: 1Gi
          volumeMounts:
            - name: data
              mountPath: /var/lib/taskq
            - name: settings
              mountPath: /etc/taskq
              readOnly: true
      volumes:
        - name: settings
          configMap:
            name: taskq
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi
