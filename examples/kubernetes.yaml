# Workers with probes, scaled by KEDA. Replace the image, the secret and Prometheus' address with yours.
# This file has not been applied to a cluster.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop-worker
spec:
  selector:
    matchLabels: {app: shop-worker}
  template:
    metadata:
      labels: {app: shop-worker}
      annotations:
        # The cluster autoscaler would cut the grace period to ten minutes when it removes a node.
        cluster-autoscaler.kubernetes.io/safe-to-evict: "false"
    spec:
      # Kubernetes does not know which pods are busy. A pod that it removes takes no new jobs, and exits as soon as
      # its running jobs have finished. Keep --grace above your longest job, and this above --grace.
      terminationGracePeriodSeconds: 3630
      containers:
        - name: worker
          image: registry.example.org/shop
          command: ["dibs", "worker", "shop:app", "--grace", "3600", "--metrics", "0.0.0.0:9108"]
          envFrom:
            - secretRef: {name: shop} # has DIBS_URL
          ports:
            - {name: metrics, containerPort: 9108}
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: shop-worker
spec:
  scaleTargetRef: {name: shop-worker}
  minReplicaCount: 1 # for 0, Prometheus must scrape the dashboard, because no worker reports the queue
  maxReplicaCount: 20
  triggers:
    - type: prometheus
      metricType: Value
      metadata:
        serverAddress: http://prometheus.monitoring:9090
        # Seconds to drain the backlog. Its length alone says little: a thousand short jobs may take a second.
        # Jobs that wait for a key or a limit do not count, because more workers cannot start them.
        threshold: "30"
        query: |
          max(dibs_queue_ready{queue="default"} - dibs_queue_blocked{queue="default"})
          / clamp_min(sum(rate(dibs_jobs_total{queue="default"}[2m])) or vector(0), 0.1)
    - type: prometheus
      metricType: AverageValue
      metadata:
        serverAddress: http://prometheus.monitoring:9090
        # One replica for each busy pod, because the backlog is empty while the last jobs run. The trigger that asks
        # for more replicas wins. Prometheus must add the label `pod`.
        threshold: "1"
        query: |
          count(dibs_jobs_running{pod=~"shop-worker-.*"} > 0 unless dibs_worker_ending == 1) or vector(0)
