# A migration that passes on an empty database, and fails once a project has two issues.
cat > /usr/share/redmine/db/migrate/20250101000000_allow_one_issue_per_project.rb <<RUBY
class AllowOneIssuePerProject < ActiveRecord::Migration[7.2]
  def change
    add_index :issues, :project_id, unique: true, name: "one_issue_per_project"
  end
end
RUBY
