default:
  attachments_storage_path: /usr/src/redmine/files
  email_delivery:
    delivery_method: :smtp
    smtp_settings:
      address: <%= ENV["SMTP_HOST"] %>
      port: <%= ENV["SMTP_PORT"] %>
