services:
  web:
    x-meshswarm:
      http: {host: redmine.example.org, port: 3000, tls: self-signed}
      volumes: {standby: true}
  worker:
    x-meshswarm:
      volumes: {standby: true}
  db:
    x-meshswarm:
      volumes: {standby: postgres}
  redis:
    x-meshswarm:
      volumes: {standby: true}
