apiVersion: batch/v1
kind: CronJob
metadata:
  name: taskq-backup
spec:
  jobTemplate:
    spec:
      template:
        spec:
          containers:
            - name: backup
              args: [taskq, backup, create, $(BACKUP_URL), --keep, "14"]
              envFrom:
                - secretRef:
                    name: taskq-s3
              volumeMounts:
                - mountPath: /backups
                  $patch: delete
          volumes:
            - name: backups
              $patch: delete
