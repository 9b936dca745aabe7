# For Alertmanager: sends the alerts by e-mail.
route: {receiver: mail, group_wait: 5s, group_interval: 1m}
receivers:
  - name: mail
    email_configs:
      - {to: ops@example.com, from: palisade@example.com, smarthost: "mail.example.com:587"}
        # most servers also need auth_username and auth_password
