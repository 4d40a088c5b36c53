
# The nodes sign and renew their own certificates. The passwords are the files certs/user-<name>.password. After you add
# a login, `sudo wiber certs` makes its password.
tls: { dir: certs, automatic: true }
users:
  - { name: admin, publish: [">"], subscribe: [">"], manage: [">"] }
  - { name: gateway, publish: [">"], subscribe: [">"], manage: [">"] }
  - { name: metrics, monitor: true }
